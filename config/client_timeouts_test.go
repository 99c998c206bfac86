package config

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestClientTimeouts(t *testing.T) {
	usual := model.ClientTimeouts{
		RequestHeader: 30 * time.Second, KeepAlive: 90 * time.Second, Drain: 20 * time.Second, ShutdownDelay: 5 * time.Second,
	}
	for written, want := range map[string]struct {
		resource *resourcev1.ClientTimeouts
		change   func(*model.ClientTimeouts)
	}{
		"":   {nil, func(*model.ClientTimeouts) {}},
		"{}": {nil, func(*model.ClientTimeouts) {}},
		"{request_header: 30s, keep_alive: 1m30s, drain: 20s, shutdown_delay: 5s}": {nil, func(*model.ClientTimeouts) {}},
		"{keep_alive: 1h}": {&resourcev1.ClientTimeouts{KeepAlive: durationpb.New(time.Hour)},
			func(t *model.ClientTimeouts) { t.KeepAlive = time.Hour }},
		"{shutdown_delay: 0s, drain: 0}": {&resourcev1.ClientTimeouts{ShutdownDelay: durationpb.New(0), Drain: durationpb.New(0)},
			func(t *model.ClientTimeouts) { t.ShutdownDelay, t.Drain = 0, 0 }},
	} {
		listener := mustParse(t, "server: {reverse_proxy: [{}], timeouts: "+written+"}", nil).Listener
		if !proto.Equal(listener.Timeouts, want.resource) {
			t.Errorf("%s: the resource has %v, want %v", written, listener.Timeouts, want.resource)
		}
		all := usual
		want.change(&all)
		if got := model.ClientTimeoutsOf(listener); got != all {
			t.Errorf("%s: got %+v, want %+v", written, got, all)
		}
	}
	if got := model.ClientTimeoutsOf(nil); got != usual {
		t.Errorf("no listener: %+v", got)
	}
}

func TestClientTimeoutProblems(t *testing.T) {
	wantProblems(t, "server:\n  reverse_proxy: [{}]\n  timeouts:\n    keep_alive: 61m\n    request_header: 0s\n"+
		"    drain: -1s\n    shutdown_delay: 5\n", nil,
		`4: server.timeouts.keep_alive: "61m" is out of range: expected a duration from 1ms to 1h`,
		`5: server.timeouts.request_header: "0s" is out of range: expected a duration from 1ms to 10m`,
		`6: server.timeouts.drain: "-1s" is out of range: expected a duration from 0s to 24h`,
		`7: server.timeouts.shutdown_delay: 5 has no unit: use "5s" for seconds (valid units are ms, s, m and h)`)
}
