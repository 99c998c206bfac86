package model

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ClientTimeouts are the timeouts of client connections. [ClientTimeoutsOf] returns those of a listener.
type ClientTimeouts struct {
	// RequestHeader is the time from a request's first byte to the end of its header. It is more than 0.
	RequestHeader time.Duration
	// KeepAlive is how long a connection is kept without a request. It is more than 0.
	KeepAlive time.Duration
	// Drain is how long requests and upgraded connections may take after ShutdownDelay. With 0, they end at once.
	Drain time.Duration
	// ShutdownDelay is how long a node accepts new clients after SIGTERM, while /readyz returns 503.
	ShutdownDelay time.Duration
}

var DefaultClientTimeouts = ClientTimeouts{
	RequestHeader: 30 * time.Second,
	KeepAlive:     90 * time.Second,
	Drain:         20 * time.Second,
	ShutdownDelay: 5 * time.Second,
}

// clientTimeoutField is a client timeout in each of its forms.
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

// ClientTimeoutsOf returns a listener's client timeouts with defaults filled in. A nil listener has all defaults.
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

// Resource returns the timeouts that differ from their defaults, or nil, so that written defaults do not change a
// digest.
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
