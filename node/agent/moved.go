package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// errForeignControl is returned if a control node's certificate was issued by an untrusted CA.
var errForeignControl = errors.New("control node belongs to another cluster or was reinitialized after data loss; " +
	"to join that cluster, start the node with that cluster's join token")

// controlCredentials returns the node's TLS credentials for connecting to a control node. Each handshake sets
// to.foreign if the control node's CA is untrusted.
func (a *Agent) controlCredentials(to *established) credentials.TransportCredentials {
	config := a.identity.Load().tlsConfig(a.options.Now)
	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		err := verify(state)
		to.trusted.Store(err == nil)
		to.foreign.Store(errors.As(err, new(x509.UnknownAuthorityError)))
		return err
	}
	return credentials.NewTLS(config)
}

const (
	// leaveDelay is how long a node waits for unreachable control nodes before it joins another cluster.
	// They may only be restarting.
	leaveDelay = time.Minute
	// foreignNoteTime is how long status reports an address of another cluster. A connected node does not
	// try the address again.
	foreignNoteTime = 10 * time.Minute
)

// enrollIfLost records why a session ended. It enrolls the node again if no known address can serve it,
// and returns nil then. Otherwise it returns the error to log. One reply never decides, because the
// machine at one address may have been reinstalled.
func (a *Agent) enrollIfLost(ctx context.Context, round *controlRound, known []string, to *established, err error) error {
	if to.welcomed {
		clear(round.replies)
	}
	away := a.recordForeign(to)
	validFrom, _ := a.identity.Load().Lifetime()
	switch {
	case errors.Is(err, errNoIdentity):
		return a.enrollOwn(ctx, to, err)
	case to.foreign.Load():
		round.setReply(to.Address, foreign)
		lost := round.only(known, foreign) || away >= leaveDelay && round.only(known, foreign, unreachable)
		controlAlive := a.options.ControlAlive != nil && a.options.ControlAlive()
		switch {
		case !lost || controlAlive:
		case a.isOwn(to):
			return a.enrollOwn(ctx, to, errForeignControl)
		case a.options.Token != "":
			return a.joinCluster(ctx, to, a.options.Token, errForeignControl)
		}
		return errForeignControl
	case to.unregistered, a.options.OwnToken != nil && !to.welcomed && a.options.Now().Before(validFrom):
		round.setReply(to.Address, rejected)
		switch {
		case !round.only(known, rejected, foreign, unreachable):
		case a.isOwn(to):
			return a.enrollOwn(ctx, to, err)
		case a.options.Ephemeral && a.options.Token != "" && !a.revoked:
			return a.enrollAgain(ctx, to, a.options.Token)
		}
	case to.trusted.Load():
		round.setReply(to.Address, busy)
	default:
		round.setReply(to.Address, unreachable)
	}
	return cmp.Or(err, io.EOF)
}

// recordForeign updates foreignAt, and returns how long the node has been disconnected.
func (a *Agent) recordForeign(to *established) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.options.Now()
	if to.foreign.Load() {
		a.foreignAt[to.Address] = now
	}
	return now.Sub(a.disconnectedSince)
}

// foreignNotes returns a status note for each address that recently belonged to another cluster. The
// caller holds mu.
func (a *Agent) foreignNotes() (notes []string) {
	maps.DeleteFunc(a.foreignAt, func(address string, at time.Time) bool {
		return a.options.Now().Sub(at) > foreignNoteTime || address == a.Control()
	})
	for _, address := range slices.Sorted(maps.Keys(a.foreignAt)) {
		notes = append(notes, fmt.Sprintf("the control node at %s belongs to another cluster; "+
			"if it was reinstalled, start it with --join and an empty --data-dir", address))
	}
	return notes
}

// joinCluster enrolls the node with a control node whose CA is untrusted, provided that the join token
// belongs to that control node's cluster. The node keeps its name and key and continues to serve. err is the
// original connection error.
func (a *Agent) joinCluster(ctx context.Context, control *established, token string, err error) error {
	old := a.identity.Load()
	keyPEM, request, requestErr := old.keyAndRequest()
	if requestErr != nil {
		return requestErr
	}
	if !a.foreign { // save the old key first: a restart needs it to verify the bundle on disk
		if err := saveReleaseKey(a.options.DataDir, earlierKeyFile, old.ReleaseKey); err != nil {
			return err
		}
	}
	fresh, enrolErr := enrollAt(ctx, control, keyPEM, request,
		EnrollOptions{Token: token, Name: old.Name, DataDir: a.options.DataDir})
	var refused *RefusedError
	if errors.As(enrolErr, &refused) && refused.foreign {
		return err // the token belongs to the old cluster too
	}
	if enrolErr != nil {
		return fmt.Errorf("%w; enrollment with the join token also failed: %w", err, enrolErr)
	}
	fresh.unknown = old.unknown
	a.mu.Lock()
	defer a.mu.Unlock()
	a.identity.Store(fresh)
	clear(a.foreignAt)
	if fresh.ClusterID != old.ClusterID {
		a.foreign, a.disk.epoch = true, 0
		a.issued.version = &fleetv1.IssuedVersion{} // the old cluster's entries stay in use until replaced
		a.endpoints.version = &fleetv1.EndpointVersion{}
	}
	a.options.Logger.Info("joined this control node's cluster with the join token; "+
		"serving the last configuration until the control node sends a new revision",
		"control", control.Address)
	return nil
}

// applied returns the active release, or nil if it comes from a previous cluster, whose epochs and revisions
// are not comparable.
func (a *Agent) applied() *fleetv1.Release {
	if a.foreign {
		return nil
	}
	return a.options.Node.Applied()
}

// verifyStored verifies a bundle on disk. foreign is true if the bundle was signed by the node's previous
// cluster, which is the case until the node has served a config from its current cluster.
func (a *Agent) verifyStored(release *fleetv1.Release, b *bundle.Bundle) (foreign bool, err error) {
	err = bundle.Verify(a.identity.Load().diskKeys(), release, b)
	if !errors.Is(err, bundle.ErrSignature) {
		return false, err
	}
	earlier, keyErr := loadReleaseKey(a.options.DataDir, earlierKeyFile)
	if errors.Is(keyErr, fs.ErrNotExist) || keyErr == nil && bundle.Verify([][]byte{earlier}, release, b) != nil {
		return false, err
	}
	return keyErr == nil, keyErr
}
