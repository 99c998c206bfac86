package config

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestFault(t *testing.T) {
	for section, want := range map[string]*resourcev1.Fault{
		"{abort: 503}":                {Abort: 503, Percent: 100},
		"{delay: 200ms, percent: 10}": {Delay: durationpb.New(200 * time.Millisecond), Percent: 10},
		"{abort: 503, percent: 0}":    nil,
		"off":                         nil,
	} {
		text := "server: {defaults: {fault: {abort: 500}}, reverse_proxy: [{path: /a, respond: {body: ok}, fault: " + section + "}]}"
		if got := mustParse(t, text, nil).Routes["/a"].GetFault(); !proto.Equal(got, want) {
			t.Errorf("fault: %s: got %v, want %v", section, got, want)
		}
	}
}

func TestInvalidFault(t *testing.T) {
	for section, want := range map[string]string{
		"{percent: 5}":               "fault: has no effect: set delay, abort or both, such as {delay: 200ms, abort: 503}",
		"{abort: 200}":               "fault.abort: 200 is out of range: expected an integer from 400 to 599",
		"{abort: 503, percent: 101}": "fault.percent: 101 is out of range: expected an integer from 0 to 100",
	} {
		wantProblems(t, "server: {reverse_proxy: [{path: /a, host: b, fault: "+section+"}]}", nil, "1: server.reverse_proxy[0]."+want)
	}
}
