package main

import (
	"context"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestCollectsOnlyInPauses(t *testing.T) {
	const mib = 1 << 20
	for _, test := range []struct {
		name                       string
		live, garbage, perInterval uint64
		want                       int
	}{
		{"pause after a change", 80 * mib, 11 * mib, mib / 2, 1},
		{"continuous changes", 80 * mib, 11 * mib, 2 * mib, 0},
		{"room for another change", 80 * mib, 9 * mib, 0, 0},
		{"small heap", 8 * mib, 4 * mib, 0, 0},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			heap := heapSizes{live: test.live, current: test.live + test.garbage}
			read := func() heapSizes {
				heap.allocated += test.perInterval
				return heap
			}
			collections := 0
			collect := func() {
				collections++
				heap.current = heap.live
			}

			ctx, cancel := context.WithTimeout(t.Context(), 10*pauseInterval)
			defer cancel()
			collectInPauses(ctx, read, collect)
			if collections != test.want {
				t.Errorf("%s: collections = %d, want %d", test.name, collections, test.want)
			}
		})
	}
}
