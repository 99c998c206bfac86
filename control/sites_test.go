package control

import (
	"crypto/sha256"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/control/sites"
)

// TestUploadCostIsIndependentOfOtherSites counts allocations, which are proportional to the manifests read.
func TestUploadCostIsIndependentOfOtherSites(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, next := start(t, optionsFor(t.TempDir())), 0
		upload := func(count int) (allocations uint64) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range count {
				next++
				content, m := fmt.Sprint(next), &site.Manifest{}
				for i := range 50 {
					m.Files = append(m.Files, site.File{
						Path: fmt.Sprintf("%02d", i), Size: int64(len(content)), Sum: sha256.Sum256([]byte(content)),
					})
				}
				ask := func(site.Selection) error { return nil }
				if err := c.Sites.Upload(sites.Uploader{Team: "docs"}, m.Encode(), ask, strings.NewReader(content)); err != nil {
					t.Fatal(err)
				}
			}
			runtime.ReadMemStats(&after)
			return after.Mallocs - before.Mallocs
		}
		first := upload(10)
		upload(60)
		if last := upload(10); last > 3*first {
			t.Errorf("the last 10 of 80 uploads made %d allocations, want about the %d of the first 10", last, first)
		}
	})
}
