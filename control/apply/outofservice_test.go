package apply

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestLastWorkingBackendIsNotDrained(t *testing.T) {
	rows := []*operatorv1.BackendSummary{
		{Route: "/a", Address: "a:1", Weight: 1, State: "healthy"},
		{Route: "/a", Address: "b:1", Weight: 1, State: "unhealthy"},
		{Route: "/b", Address: "b:1", Weight: 1, State: "unhealthy"},
		{Route: "/b", Address: "c:1", Weight: 1, State: "unknown"},
		{Route: "/c", Address: "d:1", Weight: 0, State: "draining"},
		{Route: "/c", Address: "c:1", Weight: 1, State: "healthy"},
		{Route: "/d", Address: "f:1", Weight: 1, State: "healthy"},
		{Route: "/d", Address: "g:1", Weight: 1, State: "healthy"},
		{Route: "/e", Part: 1, Address: "h:1", Weight: 1, State: "healthy"},
		{Route: "/e", Part: 2, Address: "i:1", Weight: 1, State: "healthy"},
		{Route: "/e", Part: 3, Address: "j:1", Weight: 1, State: "healthy"},
	}
	active := &model.Resources{Routes: map[string]*resourcev1.Route{
		"/e": {Split: []*resourcev1.Part{{Weight: 1}, {Weight: 1, NoFailover: true}, {NoFailover: true}}},
	}}
	isDrained := func(address string) bool { return address == "g:1" } // just drained, so no node has reported it yet
	for address, want := range map[string]string{
		"a:1": "/a has no other working backend", "b:1": "", "c:1": "/b has no other", "d:1": "", "e:1": "get backends",
		"f:1": "/d has no other", "g:1": "", "h:1": "", "i:1": "/e [part 2] has no other", "j:1": "",
	} {
		err := checkDrain(active, rows, isDrained, address, false)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", address, err, want)
		}
		if err := checkDrain(active, rows, isDrained, address, true); (err != nil) != (address == "e:1") {
			t.Errorf("%s, forced: %v", address, err)
		}
	}
}

func TestBackendsAreNamedInAnyCase(t *testing.T) {
	for typed, want := range map[string]string{
		"API.internal:80": "api.internal:80", "[FD00::1]:80": "[fd00::1]:80", "unix:/run/App.sock": "unix:/run/App.sock",
	} {
		if got := normalizeAddress(typed); got != want {
			t.Errorf("%s: got %s, want %s", typed, got, want)
		}
	}
}
