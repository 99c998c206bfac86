package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ClientTimeouts holds a listener's timeouts; see [ClientTimeoutsOf].
type ClientTimeouts struct {
	// RequestHeader limits the time from a request's first byte to the end of its headers. It is positive.
	RequestHeader time.Duration
	// KeepAlive is the idle timeout between requests. It is positive.
	KeepAlive time.Duration
	// Drain is the grace period for requests and upgraded connections after ShutdownDelay. Zero aborts them.
	Drain time.Duration
	// ShutdownDelay is the period after SIGTERM in which a node still accepts clients but /readyz returns
	// 503.
	ShutdownDelay time.Duration
}

var DefaultClientTimeouts = ClientTimeouts{
	RequestHeader: 30 * time.Second,
	KeepAlive:     90 * time.Second,
	Drain:         20 * time.Second,
	ShutdownDelay: 5 * time.Second,
}

type clientTimeoutField struct {
	name     string
	value    func(*ClientTimeouts) *time.Duration
	resource func(*resourcev1.ClientTimeouts) **durationpb.Duration
}

var clientTimeoutFields = []clientTimeoutField{
	{"request_header", func(t *ClientTimeouts) *time.Duration { return &t.RequestHeader },
		func(m *resourcev1.ClientTimeouts) **durationpb.Duration { return &m.RequestHeader }},
	{"keep_alive", func(t *ClientTimeouts) *time.Duration { return &t.KeepAlive },
		func(m *resourcev1.ClientTimeouts) **durationpb.Duration { return &m.KeepAlive }},
	{"drain", func(t *ClientTimeouts) *time.Duration { return &t.Drain },
		func(m *resourcev1.ClientTimeouts) **durationpb.Duration { return &m.Drain }},
	{"shutdown_delay", func(t *ClientTimeouts) *time.Duration { return &t.ShutdownDelay },
		func(m *resourcev1.ClientTimeouts) **durationpb.Duration { return &m.ShutdownDelay }},
}

// ClientTimeoutsOf returns a listener's timeouts with defaults filled in. listener may be nil.
func ClientTimeoutsOf(listener *resourcev1.Listener) ClientTimeouts {
	t := DefaultClientTimeouts
	if message := listener.GetTimeouts(); message != nil {
		for _, f := range clientTimeoutFields {
			if d := *f.resource(message); d != nil {
				*f.value(&t) = d.AsDuration()
			}
		}
	}
	return t
}

// Resource returns the non-default timeouts or nil, so that explicit defaults do not change the digest.
func (t ClientTimeouts) Resource() *resourcev1.ClientTimeouts {
	if t == DefaultClientTimeouts {
		return nil
	}
	out := new(resourcev1.ClientTimeouts)
	for _, f := range clientTimeoutFields {
		if d := *f.value(&t); d != *f.value(&DefaultClientTimeouts) {
			*f.resource(out) = durationpb.New(d)
		}
	}
	return out
}

// List returns all timeouts.
func (t ClientTimeouts) List() (all []Timeout) {
	for _, f := range clientTimeoutFields {
		all = append(all, Timeout{f.name, visible.Duration(*f.value(&t))})
	}
	return all
}
