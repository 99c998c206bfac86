package catalog

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestServedEndpoints(t *testing.T) {
	const pending = uint32(model.EndpointPending)
	members := []*storev1.Member{
		{Address: "docker:1", Node: "n1"}, {Address: "kept:1"}, {Address: "new:1", State: pending},
		{Address: "new:2", State: pending}, {Address: "old:1"},
	}
	for _, test := range []struct {
		phase   storev1.Deploy_Phase
		percent uint32
		want    string
	}{
		{storev1.Deploy_PHASE_CHECKING, 10, "active/0 active/0 pending/0 pending/0 active/0"},
		{storev1.Deploy_PHASE_WATCHING, 10, "active/180 active/180 canary/30 canary/30 active/180"},
		{storev1.Deploy_PHASE_WATCHING, 100, "active/0 active/0 canary/0 canary/0 pending/4294967295"},
	} {
		deploy := &storev1.Deploy{Phase: test.phase, CanaryPercent: test.percent, Members: []string{"kept:1", "new:1", "new:2"}}
		var words []string
		for _, e := range servedEndpoints(&storev1.MemberList{Members: members, Deploys: []*storev1.Deploy{deploy}}) {
			words = append(words, fmt.Sprint(stateName(e.State), "/", e.Weight))
		}
		if got := strings.Join(words, " "); got != test.want {
			t.Errorf("%v at %d%%: got %q, want %q", test.phase, test.percent, got, test.want)
		}
	}
}
