package loop

import "sync/atomic"

const (
	// A task that leaves its loop costs about as much as leaveCost tasks that stay there save.
	leaveCost = 4
	// A Gate closes when its debt exceeds freeDebt, for as many tasks as its debt, but at most maxDebt.
	freeDebt, maxDebt = 16, 256
)

// Gate keeps a stream of similar tasks away from the loops while too many of them leave. It is safe for concurrent use.
// The zero value is open.
type Gate struct {
	debt, skip atomic.Int32
	home       atomic.Pointer[loop] // of the last task
}

// admit reports whether the next task should start on a loop.
func (g *Gate) admit() bool { return g.skip.Load() <= 0 || g.skip.Add(-1) < 0 }

// record notes whether a task stayed on its loop. Concurrent updates may be lost. g may be nil.
func (g *Gate) record(stayed bool) {
	if g == nil {
		return
	}
	switch debt := g.debt.Load(); {
	case !stayed:
		debt = min(debt+leaveCost, maxDebt)
		if g.debt.Store(debt); debt > freeDebt {
			g.skip.Store(debt)
		}
	case debt > 0:
		g.debt.Store(debt - 1 - debt/16)
	}
}
