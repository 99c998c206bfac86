package cluster

import (
	"slices"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestMemberReportsWhomItCannotReach(t *testing.T) {
	inNetwork(t, func(t *testing.T, w *testNetwork) {
		probing := func(o *Options) { o.ProbeMembers = true }
		w.start(1)
		w.start(2, seeds(1))
		c := w.start(3, seeds(1), probing)
		awaitView(t, 5*time.Second, c, "n1 alive, n2 alive, n3 alive")
		<-time.After(time.Minute)
		if got := c.Unreachable(); len(got) > 0 {
			t.Fatalf("Unreachable() = %v, want none", got)
		}

		w.network.Partition(address(3))
		<-time.After(time.Minute)
		if got := c.Unreachable(); !slices.Contains(got, address(1)) {
			t.Errorf("Unreachable() = %v, want the seed %s", got, address(1))
		}

		w.network.Heal()
		testenv.Within(t, time.Minute, "all respond", func() bool { return len(c.Unreachable()) == 0 })
	})
}
