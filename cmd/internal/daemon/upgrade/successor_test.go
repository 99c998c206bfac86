package upgrade

import (
	"testing"

	"github.com/pyserve/pyserve/node/agent/handover"
)

func TestParentOfSuccessor(t *testing.T) {
	for socket, want := range map[string]handover.Parent{"": handover.ThisProcess, "/run/systemd/notify": handover.ParentOfThis} {
		t.Setenv("NOTIFY_SOCKET", socket)
		if got := parentOfSuccessor(); got != want {
			t.Errorf("with NOTIFY_SOCKET=%q, the parent is %d, want %d", socket, got, want)
		}
	}
}
