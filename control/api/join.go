package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// joinTimeout is the timeout for a join request. It allows time for a standalone control node to
// start replication.
const joinTimeout = 30 * time.Second

// Join sets m's token and sends the join request to the control node at address. It verifies that
// control node with the token, which is either issued or pre-shared. The error matches
// [replication.ErrJoinInterrupted] or [replication.ErrUnreachable] if it is not a refusal.
func Join(
	ctx context.Context, dial dialer.Func, address, token string, m *fleetv1.JoinRequest,
) (_ *fleetv1.JoinResponse, err error) {
	if !preshared.IsPinned(token) {
		if token, err = pin(ctx, dial, address, token); err != nil {
			return nil, err
		}
	}
	config, err := identity.JoinTLS(token)
	if err != nil {
		return nil, fmt.Errorf("--token-file: %w", err)
	}

	handshake := observeHandshake(config)
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithContextDialer(dial), grpc.WithNoProxy())
	if err != nil {
		return nil, fmt.Errorf("--join: invalid address %q: %w", address, err)
	}
	defer conn.Close()

	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	m.Token = token
	response, err := fleetv1.NewEnrollmentClient(conn).Join(ctx, m)
	if err == nil {
		return response, nil
	}

	reached, foreign := handshake()
	failure := fmt.Errorf("--join: control node at %s: %s", address, status.Convert(err).Message())
	switch code := status.Code(err); {
	case foreign != nil:
		return nil, fmt.Errorf("--join: control node at %s does not belong to the token's cluster: %w",
			address, foreign)
	case !reached:
		return nil, classified{failure, replication.ErrUnreachable}
	case code == codes.Unavailable, code == codes.DeadlineExceeded, hasReason(err, noLeaderReason):
		return nil, classified{failure, replication.ErrJoinInterrupted}
	}
	return nil, failure
}

// pin returns a pre-shared token with the CA hash of the control node at address, once that control
// node has proved that it knows the token.
func pin(ctx context.Context, dial dialer.Func, address, text string) (string, error) {
	token, err := preshared.Parse(preshared.Control, text)
	if err != nil {
		return "", fmt.Errorf("--token-file: %w", err)
	}

	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	proved, err := token.Verify(ctx, address, dial)
	if err != nil {
		err = fmt.Errorf("--join: control node at %s: %w", address, err)
		if !errors.As(err, new(*preshared.RefusedError)) {
			err = classified{err, replication.ErrUnreachable}
		}
		return "", err
	}
	if len(proved.GetAuthority()) == 0 {
		return "", fmt.Errorf("--join: control node at %s has no cluster yet", address)
	}
	return token.Pinned(proved.GetAuthority()), nil
}

// observeHandshake returns a function that reports whether config has verified a server, and with
// which result. gRPC reports a failed handshake only as text.
func observeHandshake(config *tls.Config) func() (reached bool, err error) {
	var mu sync.Mutex // guards reached and result
	var reached bool
	var result error

	verify := config.VerifyConnection
	config.VerifyConnection = func(state tls.ConnectionState) error {
		mu.Lock()
		defer mu.Unlock()
		reached = true
		result = verify(state)
		return result
	}
	return func() (bool, error) {
		mu.Lock()
		defer mu.Unlock()
		return reached, result
	}
}

// classified is an error that also matches class, without repeating its message.
type classified struct {
	error
	class error
}

func (e classified) Unwrap() []error { return []error{e.error, e.class} }
