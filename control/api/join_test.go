package api

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

func TestRefusedJoinReturnsTheReason(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		other := newMember(t, "c9", nil)
		newMember(t, "c2", c1)
		for text, try := range map[string]struct{ name, token string }{
			"nodes require a join token":               {"c4", c1.token(t, control.JoinTokenFile)},
			"belongs to another cluster":               {"c4", other.token(t, control.ControlTokenFile)},
			"a control node with that name is running": {"c2", ""},
		} {
			if _, err := startMember(t, try.name, c1, try.token); err == nil || !strings.Contains(err.Error(), text) {
				t.Errorf("as %s: %v, want %q", try.name, err, text)
			}
		}
		if n := len(c1.control.Status.Controls()); n != 2 {
			t.Errorf("there are %d controls", n)
		}
	})
}

func TestFailedJoinIsRetriedWithSingleUseToken(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		made, err := operatorv1.NewAccessClient(c1.operator(t)).CreateToken(deadline(t), &operatorv1.CreateTokenRequest{
			Kind: operatorv1.TokenKind_TOKEN_KIND_CONTROL, Uses: 1,
		})
		if err != nil {
			t.Fatal(err)
		}
		taken, err := c1.network.Listen(c1.raft)
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		if _, err := startMemberIn(t, dir, "c2", c1, made.GetToken()); err == nil || !strings.Contains(err.Error(), "address already in use") {
			t.Fatalf("got %v", err)
		}
		taken.Close()
		if _, err := startMember(t, "c3", c1, made.GetToken()); err == nil || !strings.Contains(err.Error(), "no uses left") {
			t.Errorf("another one by the same token: %v", err)
		}
		if _, err := startMemberIn(t, dir, "c2", c1, made.GetToken()); err != nil {
			t.Errorf("the same one again: %v", err)
		}
		if n := len(c1.control.Status.Controls()); n != 2 {
			t.Errorf("there are %d controls", n)
		}
	})
}

func TestRemovingOneOfTwoControlsWarnsOfQuorumLoss(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		newMember(t, "c2", c1)
		_, err := c1.operators(t).RemoveControl(deadline(t), &operatorv1.RemoveControlRequest{Name: "c1"})
		checkCode(t, err, codes.AlreadyExists, "is running: stop it first; the other control node then lacks a majority")
	})
}

func TestStoppedControlIsRemoved(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		_, err := c1.operators(t).RemoveControl(deadline(t), &operatorv1.RemoveControlRequest{Name: "c3"})
		checkCode(t, err, codes.AlreadyExists, "stop it first")
		c3.stop()
		testenv.Eventually(t, "c3 is removed", func() bool {
			_, err := c2.operators(t).RemoveControl(deadline(t), &operatorv1.RemoveControlRequest{Name: "c3"})
			return err == nil
		})
		_, err = c1.operators(t).RemoveControl(deadline(t), &operatorv1.RemoveControlRequest{Name: "c3"})
		checkCode(t, err, codes.NotFound, "control node not found")
		removed := identity.Peer{Role: identity.RoleControl, Name: "c3"}
		if err := c1.control.Membership.Check(removed); !errors.Is(err, replication.ErrRemoved) {
			t.Errorf("the leader returns %v", err)
		}
		testenv.Eventually(t, "the follower refuses it, and leaves the reason to the leader", func() bool {
			return errors.Is(c2.control.Membership.Check(removed), replication.ErrNotLeader)
		})
		if n := len(c1.control.Status.Controls()); n != 2 {
			t.Errorf("there are %d controls", n)
		}
	})
}

func TestRemovedControlFailsToStart(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, _, c3 := newCluster(t)
		c3.stop()
		synctest.Wait() // the leader sees the connections close
		if _, err := c1.control.Membership.Remove(deadline(t), "c3"); err != nil {
			t.Fatal(err)
		}

		_, err := startMemberIn(t, c3.dir, "c3", nil, "")
		if !errors.Is(err, replication.ErrRemoved) {
			t.Fatalf("error = %v, want %v", err, replication.ErrRemoved)
		}
		if !strings.Contains(err.Error(), "--join") {
			t.Errorf("error = %v, want advice with --join", err)
		}
	})
}

func TestTwoControlsJoinConcurrently(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c1 := newMember(t, "c1", nil)
		names := []string{"c2", "c3"}
		failed := make(chan error, len(names))
		for _, name := range names {
			go func() {
				_, err := startMember(t, name, c1, "")
				failed <- err
			}()
		}
		for range names {
			if err := <-failed; err != nil {
				t.Error(err)
			}
		}
		if n := len(c1.control.Status.Controls()); n != 3 {
			t.Errorf("there are %d controls", n)
		}
	})
}

func TestCertificateOfARemovedControlIsRefused(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c1, c2, c3 := newCluster(t)
		config, err := c3.control.PeerTLS() // its copy of the CA key can always issue this certificate
		if err != nil {
			t.Fatal(err)
		}
		peer, copied := c1.dial(t, credentials.NewTLS(config)), c1.dial(t, credentials.NewTLS(c3.admin(t)))
		token := c3.token(t, control.ControlTokenFile)
		read := func() error {
			stream, err := replicav1.NewReplicaClient(peer).ListVerdicts(deadline(t), &replicav1.ListVerdictsRequest{})
			if err != nil {
				return err
			}
			if _, err = stream.Recv(); errors.Is(err, io.EOF) {
				return nil
			}
			return err
		}
		if err := read(); err != nil {
			t.Fatal(err)
		}
		c3.stop()
		testenv.Eventually(t, "c3 is removed", func() bool {
			m, err := operatorv1.NewOperatorClient(copied).RemoveControl(deadline(t), &operatorv1.RemoveControlRequest{Name: "c3"})
			return err == nil && slices.Contains(m.GetTokens(), identity.TokenID(token))
		})
		checkCode(t, read(), codes.FailedPrecondition, "was removed from the cluster")
		// Operators and machines may use copies of the credentials in its data directory.
		if err := listControls(t, copied); err != nil {
			t.Errorf("with a copy of its admin context: %v", err)
		}
		again, err := startMember(t, "c3", c2, token)
		if err != nil {
			t.Fatalf("a new control of that name, with a copy of its token: %v", err)
		}
		if err := read(); err != nil {
			t.Errorf("the new control has no access: %v", err)
		}
		if err := listControls(t, again.site.operator(t)); err != nil {
			t.Error(err)
		}
	})
}
