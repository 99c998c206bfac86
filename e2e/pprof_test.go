package e2e

import (
	"net/http"
	"testing"
)

func TestProfilesNeedTheFlag(t *testing.T) {
	t.Parallel()
	off := newCluster(t, "n1")
	on := &cluster{t: t, dir: t.TempDir(), controlFlags: []string{"--pprof"}}
	on.begin()
	n := on.addNode("n1")
	n.env = []string{"PYSERVE_PPROF=true"}
	on.start(n)
	on.connected("n1")
	for c, want := range map[*cluster]int{off: http.StatusNotFound, on: http.StatusOK} {
		for _, d := range []*daemon{c.control, c.node("n1")} {
			for _, path := range []string{"/debug/pprof/", "/debug/pprof/heap", "/debug/pprof/profile?seconds=1"} {
				if got := probe(d.admin, path); got != want {
					t.Errorf("%s with --pprof=%t: GET %s = %d, want %d", d.kind, c == on, path, got, want)
				}
			}
		}
	}
}
