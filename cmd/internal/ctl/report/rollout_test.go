package report

import (
	"strings"
	"testing"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestRolledBackRolloutCountsRemainingNodes(t *testing.T) {
	for serving, want := range []string{"rolled back: revision 2; it fails",
		"rolled back: revision 2, still served by 1 of 4 nodes; it fails"} {
		m := &operatorv1.RolloutStatus{Revision: 2, State: "rolled_back", New: uint32(serving), Old: 3, Reason: "it fails"}
		if got := DescribeRollout(m); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestRolloutLines(t *testing.T) {
	for _, tt := range []struct {
		wave         uint32
		reason, want string
	}{
		{0, "measuring the baseline", "running: revision 2, before the first wave; measuring the baseline"},
		{1, "waiting up to 10m0s for more traffic, then the next wave begins; 9 requests",
			"running: wave 1 of 3, 1 of 4 nodes serve revision 2\n  waiting up to 10m0s for more traffic, then the " +
				"next wave begins\n  9 requests"},
	} {
		m := &operatorv1.RolloutStatus{Revision: 2, State: "running", Wave: tt.wave, Waves: 3, New: 1, Old: 3, Reason: tt.reason}
		if got := strings.Join(rolloutLines(m), "\n"); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}
