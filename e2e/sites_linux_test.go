package e2e

import "testing"

func TestSiteOnFullDisk(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"control", "n2"} {
		t.Run(name, func(t *testing.T) {
			c := newClusterOn(t, name, 8<<10, "n1", "n2")
			buildSite(t, c.dir, 1)
			c.mustApply(siteConfig)
			buildSite(t, c.dir, 2, "video.mp4", noise(1, 9<<20))
			c.apply(siteConfig).expect(t, 1, "no space left on device")
			c.servesSite(1)
			buildSite(t, c.dir, 3)
			c.mustApply(siteConfig)
			c.servesSite(3, 1)
			if name != "control" { // a rollback needs no space
				fill(t, c.node(name))
				c.ctl("rollback").must(t, 0)
				c.servesSite(1, 3)
			}
		})
	}
}
