package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"slices"
)

// errNoIdentity is the result of a session with a [DegradedIdentity].
var errNoIdentity = errors.New("the node's identity is missing or corrupt")

// isOwn reports whether the control node runs in this process.
func (a *Agent) isOwn(to *established) bool {
	return a.options.OwnToken != nil && slices.Contains(a.options.Controls, to.Address)
}

// enrollOwn enrolls the node again with the control node in its process, if that permits it. cause is why the
// last session failed.
func (a *Agent) enrollOwn(ctx context.Context, to *established, cause error) error {
	id := a.identity.Load()
	var keyHash []byte
	if !id.isDegraded() {
		sum := sha256.Sum256(id.pair.Leaf.RawSubjectPublicKeyInfo)
		keyHash = sum[:]
	}
	token, err := a.options.OwnToken(ctx, keyHash)
	if err != nil {
		return err
	}

	if id.isDegraded() || to.foreign.Load() {
		err = a.joinCluster(ctx, to, token, cause)
	} else {
		err = a.enrollAgain(ctx, to, token)
	}
	if err == nil {
		a.options.Logger.Warn("enrolled the node again, because its identity was lost, expired or unknown to the store")
	}
	return err
}
