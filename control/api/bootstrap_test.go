package api

import (
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/replication/bootstrap"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newPreshared(t *testing.T, kind preshared.Kind) preshared.Token {
	t.Helper()
	secret := make([]byte, 32)
	rand.Read(secret)
	token, err := preshared.Parse(kind, hex.EncodeToString(secret))
	if err != nil {
		t.Fatal(err)
	}
	return token
}

// TestStartingControlRespondsToItsPeersOnly checks what a control node exposes before it has a cluster.
func TestStartingControlRespondsToItsPeersOnly(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		token, state := newPreshared(t, preshared.Control), bootstrap.New(bootstrap.Options{Name: "c1", Instance: "instance"})
		s, err := NewStartingServer("c1", token, state)
		if err != nil {
			t.Fatal(err)
		}
		network := networkOf(t)
		l, err := network.Listen("10.0.0.1:7400")
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- s.Serve(l) }()
		defer func() { s.Stop(); <-done }()
		address := l.Addr().String()
		look := func(token preshared.Token) bootstrap.Peer {
			peers := Controls(t.Context(), network.dial, token, []string{address})
			if len(peers) != 1 {
				t.Fatalf("got %+v", peers)
			}
			return peers[0]
		}

		if p := look(token); p.Err == nil {
			t.Errorf("before the state is known: got %+v", p)
		}
		state.SetState(bootstrap.Joining)
		if p := look(token); p.Err != nil || p.Name != "c1" || p.Instance != "instance" || p.State != bootstrap.Joining || len(p.CAHash) > 0 {
			t.Errorf("got %+v", p)
		}
		var refused *preshared.RefusedError
		if _, err := newPreshared(t, preshared.Join).Verify(t.Context(), address, network.dial); err == nil || errors.As(err, &refused) {
			t.Errorf("a node must try again, and not give up: got %v", err)
		}
		// A node with an ordinary token would mistake the temporary certificate for another cluster's.
		conn, err := network.dialTLS(t, address, &tls.Config{
			ServerName: identity.ServerName, InsecureSkipVerify: true, NextProtos: []string{"h2"},
		})
		if err == nil {
			conn.Close()
			t.Error("it accepts connections for a cluster's control")
		}
	})
}

func TestMemberProvesThatItKnowsAToken(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		// The proof works with any token, so the token file stands in for a pre-shared token.
		data, err := os.ReadFile(filepath.Join(s.dir, control.ControlTokenFile))
		if err != nil {
			t.Fatal(err)
		}
		fields := strings.Split(strings.TrimSpace(string(data)), ".")
		token := preshared.Token{ID: fields[1]}
		other := newPreshared(t, preshared.Control)
		if _, err := other.Verify(t.Context(), s.address, s.network.dial); !errors.As(err, new(*preshared.RefusedError)) {
			t.Errorf("an unknown token: got %v", err)
		}
		if _, err := token.Verify(t.Context(), s.address, s.network.dial); !errors.As(err, new(*preshared.RefusedError)) {
			t.Errorf("a wrong secret: got %v", err)
		}
		secret, err := base64.RawURLEncoding.DecodeString(fields[2])
		if err != nil {
			t.Fatal(err)
		}
		copy(token.Secret[:], secret)
		m, err := token.Verify(t.Context(), s.address, s.network.dial)
		if err != nil || hex.EncodeToString(m.GetAuthority()) != fields[3] || m.GetState() != fleetv1.BootstrapState_BOOTSTRAP_STATE_MEMBER {
			t.Errorf("got %v, %v", m, err)
		}
		stranger := s.dial(t, credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}))
		_, err = fleetv1.NewEnrollmentClient(stranger).ProveToken(deadline(t), &fleetv1.ProveTokenRequest{TokenId: fields[1]})
		checkCode(t, err, codes.Unauthenticated, "does not belong to this cluster")
	})
}

func TestAnonymousConnectionsAreBounded(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newSite(t)
		config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}
		first, err := s.network.dialTLS(t, s.address, config)
		if err != nil {
			t.Fatal(err)
		}
		defer first.Close()
		for range maxAnonymous {
			conn, err := s.network.dialTLS(t, s.address, config)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
		}
		buffer := make([]byte, 1<<10)
		for err == nil { // read the server's first frames until the connection closes
			_, err = first.Read(buffer)
		}
		if _, err := operatorv1.NewOperatorClient(s.operator(t)).GetStatus(deadline(t), &operatorv1.GetStatusRequest{}); err != nil {
			t.Errorf("an operator's call: %v", err)
		}
	})
}
