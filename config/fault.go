package config

import (
	"time"

	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

type faultDecoder struct{ *syntax.Reader }

var faultSection = section[faultDecoder, resourcev1.Fault]{
	Form: "a mapping such as {delay: 200ms, abort: 503, percent: 10}",
	Keys: []key[faultDecoder, resourcev1.Fault]{
		{Name: "delay", Form: "duration, 1ms to 1h", Doc: "the delay added to affected requests",
			Read: func(r faultDecoder, v value, f *resourcev1.Fault) {
				r.DurationInto(v, time.Millisecond, time.Hour, &f.Delay)
			}},
		{Name: "abort", Form: "number, 400 to 599", Doc: "the status returned for affected requests, after the delay",
			Read: func(r faultDecoder, v value, f *resourcev1.Fault) { f.Abort, _ = r.Uint32(v, 400, 599) }},
		{Name: "percent", Form: "number, 0 to 100", Default: "100", Doc: "the percentage of requests affected",
			Read: func(r faultDecoder, v value, f *resourcev1.Fault) { f.Percent, _ = r.Uint32(v, 0, 100) }},
	},
}

// decode reads a fault injection section. It returns nil if percent is 0.
func (r faultDecoder) decode(v value) (*resourcev1.Fault, bool) {
	f := &resourcev1.Fault{Percent: 100}
	switch {
	case !faultSection.ReadValid(r, v, f):
		return nil, false
	case f.Delay == nil && f.Abort == 0:
		r.Errorf(v, "has no effect: set delay, abort or both, such as {delay: 200ms, abort: 503}")
		return nil, false
	case f.Percent == 0:
		return nil, true
	}
	return f, true
}
