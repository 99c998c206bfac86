package upstream

import (
	"google.golang.org/protobuf/proto"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// predecessor is a backend that is being replaced because its health check was edited.
type predecessor struct {
	backend *Backend
	// sameProbe is set if only the interval, the timeout or the thresholds have changed.
	sameProbe bool
}

// predecessorOf returns nil unless previous differs from b only in its health check.
func predecessorOf(b, previous *Backend) *predecessor {
	if previous == nil {
		return nil
	}
	id := previous.id
	id.check = b.id.check
	if id != b.id {
		return nil
	}
	return &predecessor{previous, proto.Equal(withoutTiming(previous.spec.Check), withoutTiming(b.spec.Check))}
}

func withoutTiming(c *resourcev1.HealthCheck) *resourcev1.HealthCheck {
	if c == nil {
		return nil
	}
	c = proto.CloneOf(c)
	c.Interval, c.Timeout = nil, nil
	c.HealthyThreshold, c.UnhealthyThreshold = 0, 0
	return c
}

// handOver gives a new backend or endpoint its initial verdict. It does nothing if p is nil.
//
// The first result of a different probe must decide, so only Unhealthy is kept then, which one
// success ends. A TCP backend needs no such protection: it receives no connections without a
// verdict.
func (p *predecessor) handOver(to *Backend) {
	if p == nil {
		return
	}
	from := p.backend
	if to.endpoint != nil {
		from = from.EndpointAt(to.Endpoint())
	}
	if from == nil {
		return
	}

	v := from.verdict.Load()
	if p.sameProbe || v.State == Unhealthy && !to.id.tcp {
		to.verdict.Store(v)
	}
}
