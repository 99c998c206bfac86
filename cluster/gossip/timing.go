package gossip

import (
	"time"

	"github.com/hashicorp/memberlist"
)

// Timing sets intervals and timeouts. Zero values select the defaults. All members should use the same
// values.
type Timing struct {
	// ProbeInterval is the interval between probes, which cycle through the members. The default of 500 ms is
	// half of memberlist's, so that 128 members detect a crash within 6 s.
	ProbeInterval time.Duration
	// ProbeTimeout is the time to wait for a response before probing indirectly. The default is 250 ms.
	ProbeTimeout time.Duration
	// GossipInterval is the interval between gossip rounds. The default of 100 ms is half of memberlist's. A
	// message takes five rounds to reach 128 members, and the interval does not affect the traffic.
	GossipInterval time.Duration
	// PushPullInterval is the interval between full state exchanges with a random member; above 32 members it
	// grows logarithmically. The default of 10 s is a third of memberlist's, because these exchanges recover
	// lost messages. With 128 members, each exchange transfers 20 KB.
	PushPullInterval time.Duration
	// StreamTimeout is the timeout for a full state exchange, applied separately to the dial and the I/O. The
	// default is 5 s.
	StreamTimeout time.Duration
	// DeadNodeReclaim is how long a member must be dead before another address can claim its name. The
	// default is 5 s.
	DeadNodeReclaim time.Duration
	// GossipToTheDead is how long a dead member keeps receiving gossip, so that it can refute its death. The
	// default is 30 s.
	GossipToTheDead time.Duration
}

// Suspicion timeout multipliers. In a small cluster, a suspect member is declared dead after 3 to 9 probe
// intervals, or after 3 once another member confirms the suspicion; above ten members the timeouts grow
// logarithmically. They are much shorter than memberlist's defaults, because a false positive is harmless here
// and the member refutes it.
const (
	suspicionMult    = 3
	suspicionMaxMult = 3
)

// gossipNodes is the fanout per round, three times memberlist's default. It does not change the number of
// sends per message, but raises throughput to 90 packets per second.
const gossipNodes = 9

func (t Timing) apply(c *memberlist.Config) {
	c.ProbeInterval = orDefault(t.ProbeInterval, 500*time.Millisecond)
	c.ProbeTimeout = orDefault(t.ProbeTimeout, 250*time.Millisecond)
	c.GossipInterval = orDefault(t.GossipInterval, 100*time.Millisecond)
	c.PushPullInterval = orDefault(t.PushPullInterval, 10*time.Second)
	c.TCPTimeout = orDefault(t.StreamTimeout, 5*time.Second)
	c.DeadNodeReclaimTime = orDefault(t.DeadNodeReclaim, 5*time.Second)
	c.GossipToTheDeadTime = orDefault(t.GossipToTheDead, c.GossipToTheDeadTime)
	c.GossipNodes = gossipNodes
	c.SuspicionMult = suspicionMult
	c.SuspicionMaxTimeoutMult = suspicionMaxMult
}

func orDefault(d, otherwise time.Duration) time.Duration {
	if d == 0 {
		return otherwise
	}
	return d
}
