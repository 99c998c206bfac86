package control

import (
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
)

func TestOwnNodeToken(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		enroll := func(token string) (keyHash []byte) {
			t.Helper()
			ctx, _ := audit.Begin(t.Context(), "", "", "", "Enroll")
			if _, err := c.Nodes.Enroll(ctx, token, "n1", requestFor(t, newKey(t))); err != nil {
				t.Fatal(err)
			}
			record, _ := c.store.Node("n1")
			return record.KeyHash[:]
		}
		revoke := func() {
			t.Helper()
			ctx, _ := audit.Begin(t.Context(), "admin", "admin", "", "RevokeNode")
			if _, err := c.Nodes.Revoke(ctx, "n1"); err != nil {
				t.Fatal(err)
			}
		}
		request := func(n OwnNode, want error) string {
			t.Helper()
			token, err := c.OwnNodeToken(t.Context(), n)
			errorIs(t, err, want)
			return token
		}
		corrupt, removed := OwnNode{Name: "n1"}, OwnNode{Name: "n1", Removed: true}

		request(OwnNode{Name: "n1", Revoked: true}, ErrOwnNodeRevoked)
		enroll(request(OwnNode{Name: "n1", KeyHash: []byte("unknown to a new store")}, nil))
		enroll(request(corrupt, nil))
		intact := OwnNode{Name: "n1", KeyHash: enroll(request(removed, nil))}
		request(intact, nil)
		_, before := c.store.Audit()
		request(intact, nil)
		if _, after := c.store.Audit(); len(after) != len(before) || !c.Nodes.Registered("n1") {
			t.Errorf("a retry added %d audit entries, or revoked the node", len(after)-len(before))
		}

		revoke()
		request(intact, ErrOwnNodeRevoked)
		request(corrupt, ErrOwnNodeRevoked)
		intact.KeyHash = enroll(request(removed, nil))

		revoke()
		enroll(joinToken(t, c)) // another machine
		for _, n := range []OwnNode{intact, corrupt, removed} {
			request(n, ErrOwnNameTaken)
		}

		join(t, c, &fleettest.Node{Name: "n2"})
		request(OwnNode{Name: "n2", Removed: true}, ErrOwnNameTaken)
	})
}

func TestTruncatedTrailMayHideAnEnrollment(t *testing.T) {
	own := audit.Entry{Actor: "n1", Method: ownNodeMethod, Outcome: audit.Done}
	enroll := audit.Entry{Actor: "n1", Method: "Enroll", Outcome: audit.Done}
	truncated := audit.Anchor{Sequence: 1}

	if !historyOf("n1", truncated, []audit.Entry{enroll}).mayBeTaken() {
		t.Error("an enrollment of unknown origin counts as the own node's")
	}
	if historyOf("n1", truncated, []audit.Entry{own, enroll}).mayBeTaken() {
		t.Error("the own node's enrollment counts as another process's")
	}
	if historyOf("n1", audit.Anchor{}, []audit.Entry{enroll}).mayBeTaken() {
		t.Error("the only enrollment of a complete trail counts as another process's")
	}
}
