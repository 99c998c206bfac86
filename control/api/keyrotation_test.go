package api

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/identity"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestGossipKeyRotationOverTheWire(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		_, err := operatorv1.NewAccessClient(s.user(t, identity.RoleOperator)).RotateGossipKey(deadline(t),
			&operatorv1.RotateGossipKeyRequest{})
		checkCode(t, err, codes.PermissionDenied, "admin")
		admin := operatorv1.NewAccessClient(s.operator(t))
		begun, err := admin.RotateGossipKey(deadline(t), &operatorv1.RotateGossipKeyRequest{})
		if err != nil || begun.GetRunning() {
			t.Fatalf("%v, %v", begun, err)
		}
		ticker := time.NewTicker(10 * time.Millisecond)
		defer ticker.Stop()
		var now *operatorv1.GossipKeySummary
		for ctx := deadline(t); now.GetStage() != "settled"; <-ticker.C {
			m, err := admin.GetGossipKey(ctx, &operatorv1.GetGossipKeyRequest{})
			if err != nil {
				t.Fatal(err)
			}
			now = m.GetKey()
		}
		if now.GetKey() == "" || now.GetSince() == nil || now.GetOldKey()+now.GetNewKey() != "" {
			t.Errorf("in the end: %v", now)
		}
		_, err = operatorv1.NewAccessClient(s.user(t, identity.RoleOperator)).CancelGossipKey(deadline(t), &operatorv1.CancelGossipKeyRequest{})
		checkCode(t, err, codes.PermissionDenied, "admin")
		_, err = admin.CancelGossipKey(deadline(t), &operatorv1.CancelGossipKeyRequest{})
		checkCode(t, err, codes.FailedPrecondition, "no pending")
		var lines []string
		_, entries := s.control.Audit.Entries()
		for _, e := range entries {
			if strings.HasPrefix(e.Method, "RotateGossipKey") {
				lines = append(lines, e.Actor+" "+e.Outcome)
			}
		}
		if len(lines) != 4 || !strings.HasPrefix(lines[0], "a-operator ") || lines[1] != "admin done" ||
			lines[2] != "c1 done" || lines[3] != "c1 done" {
			t.Errorf("the audit trail has %q", lines)
		}
	})
}

func TestFollowersForwardCallsAfterTheOldCAIsRemoved(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		for _, m := range []*member{c2, c3} { // opens the connections to the leader
			if _, err := m.operators(t).GetStatus(deadline(t), &operatorv1.GetStatusRequest{}); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := operatorv1.NewAccessClient(c2.operator(t)).RotateAuthority(deadline(t), &operatorv1.RotateAuthorityRequest{}); err != nil {
			t.Fatal(err)
		}
		through := map[*member]*grpc.ClientConn{}
		for _, m := range []*member{c2, c3} {
			through[m] = m.dial(t, credentials.NewTLS(c1.admin(t)))
		}
		forwards := func(m *member) func() bool {
			return func() bool {
				_, err := operatorv1.NewOperatorClient(through[m]).GetStatus(deadline(t), &operatorv1.GetStatusRequest{})
				return err == nil
			}
		}
		testenv.Eventually(t, "c2 trusts the new authority", forwards(c2))
		testenv.Eventually(t, "c3 trusts the new authority", forwards(c3))
		// The response arrives over a connection with the old certificate.
		finished, err := operatorv1.NewAccessClient(through[c2]).FinishRotation(deadline(t), &operatorv1.FinishRotationRequest{})
		if err != nil || finished.GetAuthority().GetOldSha256() != "" {
			t.Fatalf("%v, %v", finished, err)
		}
		testenv.Eventually(t, "c2 forwards calls", forwards(c2))
		testenv.Eventually(t, "c3 forwards calls", forwards(c3))
	})
}

func TestConnectionFromRemovedCAIsClosed(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		old := s.operator(t) // as an older control node would keep it
		access := operatorv1.NewAccessClient(old)
		if _, err := access.RotateAuthority(deadline(t), &operatorv1.RotateAuthorityRequest{}); err != nil {
			t.Fatal(err)
		}
		if _, err := operatorv1.NewAccessClient(s.operator(t)).FinishRotation(deadline(t), &operatorv1.FinishRotationRequest{}); err != nil {
			t.Fatal(err)
		}
		ctx := deadline(t)
		for state := old.GetState(); state == connectivity.Ready; state = old.GetState() {
			if !old.WaitForStateChange(ctx, state) {
				t.Fatal("the connection stays open")
			}
		}
	})
}
