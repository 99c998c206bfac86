package api

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// states maps wire values to bootstrap states.
var states = map[fleetv1.BootstrapState]bootstrap.State{
	fleetv1.BootstrapState_BOOTSTRAP_STATE_EMPTY:   bootstrap.Empty,
	fleetv1.BootstrapState_BOOTSTRAP_STATE_JOINING: bootstrap.Joining,
	fleetv1.BootstrapState_BOOTSTRAP_STATE_MEMBER:  bootstrap.Member,
}

func stateMessage(state bootstrap.State) fleetv1.BootstrapState {
	for wire, known := range states {
		if known == state {
			return wire
		}
	}
	return fleetv1.BootstrapState_BOOTSTRAP_STATE_UNSPECIFIED
}

// prove verifies the client's proof in m against the token's secret hash and returns the server's proof.
func prove(ctx context.Context, m *fleetv1.ProveTokenRequest, hash [32]byte) ([]byte, error) {
	p, _ := peer.FromContext(ctx)
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return nil, identity.ErrAnonymous
	}
	return preshared.Prove(hash, info.State, m.GetProof())
}

// ProveToken verifies the client's proof of a pre-shared token and returns the server's proof. It is open to
// unauthenticated callers, so it must be cheap: it computes two MACs and writes nothing.
func (e *enrollment) ProveToken(ctx context.Context, m *fleetv1.ProveTokenRequest) (*fleetv1.ProveTokenResponse, error) {
	proof, kind, err := e.control.Tokens.Prove(m.GetTokenId(), func(hash [32]byte) ([]byte, error) { return prove(ctx, m, hash) })
	if errors.Is(err, preshared.ErrNotProved) {
		err = identity.ErrTokenUnknown // do not reveal which tokens exist
	}
	if err != nil {
		return nil, err
	}
	authority := e.control.CAHash()
	response := &fleetv1.ProveTokenResponse{Proof: proof, Authority: authority[:]}
	if kind == identity.TokenControl {
		state, instance := e.control.BootstrapState()
		response.Name, response.Instance, response.State = e.control.Name(), []byte(instance), stateMessage(state)
	}
	return response, nil
}

// starting serves only ProveToken while the control node has no cluster or is not ready.
type starting struct {
	fleetv1.UnimplementedEnrollmentServer
	token preshared.Token
	name  string
	find  *bootstrap.Bootstrap
}

func (s *starting) ProveToken(ctx context.Context, m *fleetv1.ProveTokenRequest) (*fleetv1.ProveTokenResponse, error) {
	state := s.find.State()
	if m.GetTokenId() != s.token.ID || state == bootstrap.Unknown { // e.g. a node's join token
		return nil, status.Error(codes.Unavailable, "control node is starting and has no cluster yet")
	}
	proof, err := prove(ctx, m, s.token.Hash())
	if err != nil {
		return nil, status.Error(codes.Unauthenticated, err.Error())
	}
	return &fleetv1.ProveTokenResponse{
		Proof: proof, Name: s.name, Instance: []byte(s.find.Instance()), State: stateMessage(state),
		Creator: s.find.Creator(),
	}, nil
}

// NewStartingServer returns the server that reports a control node's state to its peers during bootstrap.
// token is the control token.
func NewStartingServer(name string, token preshared.Token, find *bootstrap.Bootstrap) (*grpc.Server, error) {
	certificate, err := newTemporaryCertificate()
	if err != nil {
		return nil, err
	}
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true,
		GetCertificate: func(h *tls.ClientHelloInfo) (*tls.Certificate, error) {
			if h.ServerName != preshared.ServerName {
				return nil, errors.New("control node has no cluster yet")
			}
			return certificate, nil
		},
	}
	s := grpc.NewServer(
		grpc.Creds(newConnections(config, func(tls.ConnectionState) bool { return true })),
		grpc.ConnectionTimeout(10*time.Second), grpc.MaxConcurrentStreams(4), grpc.MaxRecvMsgSize(4<<10),
		grpc.MaxHeaderListSize(8<<10),
	)
	fleetv1.RegisterEnrollmentServer(s, &starting{token: token, name: name, find: find})
	return s, nil
}

// newTemporaryCertificate returns a throwaway self-signed certificate. TLS requires a certificate, but the
// server is authenticated by the pre-shared token.
func newTemporaryCertificate() (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{preshared.ServerName}, NotAfter: time.Now().AddDate(1, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}

// roundTimeout is the timeout for state queries. A control node that does not respond in time is considered
// unreachable.
const roundTimeout = 3 * time.Second

// Controls queries the state of every control node in --join. A name may resolve to several control nodes, as
// with a headless service.
func Controls(ctx context.Context, dial dialer.Func, token preshared.Token, addresses []string) []bootstrap.Peer {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	results := make([][]bootstrap.Peer, len(addresses))
	var requests sync.WaitGroup
	for i, address := range addresses {
		requests.Go(func() { results[i] = controlsAt(ctx, dial, token, address) })
	}
	requests.Wait()
	return slices.Concat(results...)
}

func controlsAt(ctx context.Context, dial dialer.Func, token preshared.Token, address string) []bootstrap.Peer {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return []bootstrap.Peer{{Address: address, Err: err}}
	}
	resolved, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return []bootstrap.Peer{{Address: address, Err: errors.New("cannot resolve host name")}}
	}
	out := make([]bootstrap.Peer, len(resolved))
	var requests sync.WaitGroup
	for i, ip := range resolved {
		requests.Go(func() {
			numeric := net.JoinHostPort(ip.Unmap().String(), port)
			out[i] = stateOf(ctx, dial, token, numeric)
			if out[i].Err != nil && numeric != address {
				out[i].Address = address + " (" + ip.Unmap().String() + ")"
			}
		})
	}
	requests.Wait()
	// A name often resolves to both IPv4 and IPv6 addresses, while the control nodes listen on only one
	// family.
	var families [2][]bootstrap.Peer
	var responses [2]int
	for i, ip := range resolved {
		family := 0
		if ip.Unmap().Is6() {
			family = 1
		}
		families[family] = append(families[family], out[i])
		if out[i].Err == nil {
			responses[family]++
		}
	}
	if responses[1] > responses[0] || len(families[0]) == 0 {
		return families[1]
	}
	return families[0]
}

func stateOf(ctx context.Context, dial dialer.Func, token preshared.Token, address string) bootstrap.Peer {
	m, err := token.Verify(ctx, address, dial)
	if err == nil {
		return bootstrap.Peer{
			Address: address, Name: m.GetName(), Instance: string(m.GetInstance()), State: states[m.GetState()],
			CAHash: m.GetAuthority(), Creator: m.GetCreator(),
		}
	}
	var network *net.OpError
	switch {
	case ctx.Err() != nil, errors.As(err, &network) && network.Timeout():
		err = errors.New("no response")
	case network != nil:
		err = network.Err // omit the redundant address
	}
	return bootstrap.Peer{Address: address, Err: err}
}
