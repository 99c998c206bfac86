package preshared

import (
	"context"
	"crypto/hmac"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// ServerName is the TLS server name for token proofs. A control node that does not belong to a cluster yet
// rejects all other server names, because enrolled nodes would mistake its certificate for another cluster's.
const ServerName = "token.pyserve.internal"

// RefusedError means that a control node responded but rejected the token. Retrying will not help.
type RefusedError struct{ Reason string }

func (e *RefusedError) Error() string { return e.Reason }

// Verify checks that the control node at address knows the token, and returns the control node's description of
// itself. dial opens the TCP connection. If the token is rejected, the error is a [*RefusedError].
func (t Token) Verify(
	ctx context.Context, address string, dial func(ctx context.Context, address string) (net.Conn, error),
) (*fleetv1.ProveTokenResponse, error) {
	raw, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	conn := tls.Client(raw, &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: ServerName, NextProtos: []string{"h2"},
		InsecureSkipVerify: true, // the proofs authenticate the peer
	})
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	state := conn.ConnectionState()
	own, err := mac(t.Hash(), state, clientSide)
	if err != nil {
		return nil, err
	}
	want, err := mac(t.Hash(), state, serverSide)
	if err != nil {
		return nil, err
	}
	response, err := call(ctx, conn, &fleetv1.ProveTokenRequest{TokenId: t.ID, Proof: own})
	switch {
	case status.Code(err) == codes.Unauthenticated:
		return nil, &RefusedError{status.Convert(err).Message()}
	case status.Code(err) == codes.Unimplemented:
		return nil, &RefusedError{"this version does not support pre-shared tokens; " +
			"use the full token from its join-token or control-token file"}
	case err != nil:
		return nil, errors.New(status.Convert(err).Message())
	case !hmac.Equal(response.GetProof(), want):
		return nil, &RefusedError{"token not recognized"}
	}
	return response, nil
}

// call sends the request over an established TLS connection.
func call(ctx context.Context, conn net.Conn, m *fleetv1.ProveTokenRequest) (*fleetv1.ProveTokenResponse, error) {
	unused := make(chan net.Conn, 1)
	unused <- conn
	client, err := grpc.NewClient("passthrough:///control", grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			select {
			case c := <-unused:
				return c, nil
			default: // the proof is bound to the first connection
				return nil, fmt.Errorf("control node closed the connection")
			}
		}))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return fleetv1.NewEnrollmentClient(client).ProveToken(ctx, m)
}
