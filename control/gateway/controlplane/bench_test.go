package controlplane

import (
	"fmt"
	"maps"
	"testing"
)

// withRoute returns a copy of base in which one route and its Service are named after change.
func withRoute(base Config, change int) Config {
	added, resources := routes(fmt.Sprint("change-", change)), *base.Resources
	resources.Routes, resources.Pools = maps.Clone(resources.Routes), maps.Clone(resources.Pools)
	maps.Copy(resources.Routes, added.Resources.Routes)
	maps.Copy(resources.Pools, added.Resources.Pools)
	added.Resources = &resources
	return added
}

// BenchmarkChange replaces one route and its Service, and waits until a node serves the change.
func BenchmarkChange(b *testing.B) {
	for _, count := range []int{100, 5000} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			names := make([]string, count)
			for i := range names {
				names[i] = fmt.Sprint("app-", i)
			}
			base := routes(names...)
			g := newController(b).create("shop/web")
			g.SetConfig(base)
			g.readyPod("pod")
			for change := 0; b.Loop(); change++ {
				g.SetConfig(withRoute(base, change))
				g.await(Serving)
			}
		})
	}
}
