package control

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/store"
)

// ownNodeMethod is the audit method that precedes each enrollment of the node in a control node's process.
const ownNodeMethod = "EnrollOwnNode"

// Reasons why [Control.OwnNodeToken] refuses a node.
var (
	ErrOwnNodeRevoked = errors.New("the node was revoked")
	ErrOwnNameTaken   = errors.New("another process has enrolled under the node's name")
)

// OwnNode describes the node in a control node's process.
type OwnNode struct {
	Name string
	// KeyHash is the SHA-256 hash of its public key, or nil if its identity is lost.
	KeyHash []byte
	// Removed is set if its identity file is missing, which is how an operator undoes a revocation.
	Removed bool
	// Revoked is set if the node has recorded a revocation, which a new store does not know.
	Revoked bool
}

// OwnNodeToken returns a join token with which the node can enroll. If the node has lost its key, the old
// registration is removed.
func (c *Control) OwnNodeToken(ctx context.Context, n OwnNode) (string, error) {
	if len(c.store.Replica.Voters()) > 1 && !c.awaitCaughtUp(ctx) { // the store may lack a revocation
		return "", store.ErrNotLeader
	}

	record, registered := c.store.Node(n.Name)
	anchor, entries := c.store.Audit()
	history := historyOf(n.Name, anchor, entries)
	replace := registered && !bytes.Equal(record.KeyHash[:], n.KeyHash)
	switch {
	case replace && (n.KeyHash != nil || history.mayBeTaken() || c.fleet.Connected(n.Name)):
		return "", ErrOwnNameTaken
	case !registered && !n.Removed && (n.Revoked || history.revoked || history.truncated):
		return "", ErrOwnNodeRevoked
	}

	if history != (nodeHistory{own: true}) { // a retry adds no entry
		err := c.store.AppendAudit(ctx, audit.Entry{
			Time: c.options.Now().UTC(), Actor: n.Name, Role: identity.RoleControl.String(),
			Method: ownNodeMethod,
			What:   fmt.Sprintf("node %q", n.Name), Outcome: audit.Done,
		})
		if err != nil {
			return "", err
		}
	}
	if replace {
		if _, err := c.Nodes.Revoke(ctx, n.Name); err != nil {
			return "", err
		}
	}

	token, err := os.ReadFile(filepath.Join(c.options.DataDir, JoinTokenFile))
	return string(bytes.TrimSpace(token)), err
}

// nodeHistory summarizes the audit entries for a node name since the latest ownNodeMethod entry.
type nodeHistory struct {
	own         bool // the trail has such an entry
	enrollments int  // the first is the own node's
	revoked     bool
	truncated   bool // the trail may have lost an enrollment or a revocation
}

// mayBeTaken reports whether another process may have enrolled under the name.
func (h nodeHistory) mayBeTaken() bool { return h.enrollments > 1 || h.truncated }

func historyOf(name string, anchor audit.Anchor, entries []audit.Entry) (h nodeHistory) {
	subject := "node " + strconv.Quote(name)
	for _, e := range slices.Backward(entries) {
		switch what, _ := e.Certificate(); {
		case e.Outcome != audit.Done:
		case e.Method == ownNodeMethod && e.Actor == name:
			h.own = true
			return h
		case e.Method == "Enroll" && e.Actor == name:
			h.enrollments++
		case e.Method == "RevokeNode" && what == subject:
			h.revoked = true
		}
	}

	h.truncated = anchor.Sequence > 0
	return h
}
