package traffic

import (
	"context"
	"sync/atomic"
	"time"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// After a traffic query, nodes are sampled every watchedInterval until watchedFor has elapsed. Otherwise
	// they are sampled every idleInterval.
	watchedInterval = time.Second
	watchedFor      = 15 * time.Second
	idleInterval    = 5 * time.Second
	// In a large cluster, the sampling interval is at least perNode times the number of nodes. It is capped at
	// largestInterval, which still yields a sample in every history step.
	perNode         = 10 * time.Millisecond
	largestInterval = 8 * time.Second
)

// Poller feeds a Recorder with the nodes' samples.
type Poller struct {
	*Recorder
	sample  func(context.Context) map[string]*fleetv1.Sample
	queried atomic.Int64       // Unix nanoseconds
	wake    chan chan struct{} // asks Run to sample if that is due, and then to close the channel
}

// NewPoller returns a Poller. sample returns the counters of the nodes that respond, by name.
func NewPoller(sample func(context.Context) map[string]*fleetv1.Sample) *Poller {
	return &Poller{Recorder: NewRecorder(), sample: sample, wake: make(chan chan struct{})}
}

// Run samples the nodes until ctx is done.
func (p *Poller) Run(ctx context.Context) {
	ticker := time.NewTicker(watchedInterval)
	defer ticker.Stop()
	var last time.Time
	for nodes := 0; ; {
		done := make(chan struct{})
		select {
		case <-ticker.C:
		case done = <-p.wake:
		case <-ctx.Done():
			return
		}
		interval := idleInterval
		if nodes == 0 || time.Since(time.Unix(0, p.queried.Load())) < watchedFor {
			interval = watchedInterval
		}
		interval = min(max(interval, time.Duration(nodes)*perNode), largestInterval)
		if time.Since(last) >= interval-watchedInterval/2 {
			last = time.Now()
			samples := p.sample(ctx)
			p.Record(time.Now(), samples)
			nodes = len(samples)
		}
		close(done)
	}
}

// Watch returns the current rates and temporarily increases the sampling rate. If the last sample is old, it waits
// briefly for a new one.
func (p *Poller) Watch() *operatorv1.GetTrafficResponse {
	p.queried.Store(time.Now().UnixNano())
	done := make(chan struct{})
	select {
	case p.wake <- done:
		select {
		case <-done:
		case <-time.After(watchedInterval / 4):
		}
	default: // Run is sampling already
	}
	return p.Current(time.Now())
}
