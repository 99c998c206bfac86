package api

import (
	"crypto/tls"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"github.com/pyserve/pyserve/cluster/testenv"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// clock is a clock that the test moves forward.
type clock struct{ ahead atomic.Int64 }

func (c *clock) now() time.Time           { return time.Now().Add(time.Duration(c.ahead.Load())) }
func (c *clock) advance(by time.Duration) { c.ahead.Add(int64(by)) }

// connect opens a node's stream. It returns nil after a Welcome.
func connect(t *testing.T, conn *grpc.ClientConn) error {
	t.Helper()
	stream, err := fleetv1.NewFleetClient(conn).Connect(deadline(t))
	if err != nil {
		return err
	}
	// Recv returns the reason. Send may fail only because the stream has ended.
	stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{Name: "n1"}}})
	_, err = stream.Recv()
	return err
}

func TestExpiredNodeMayOnlyRenew(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := &clock{}
		s := newSiteAt(t, clock.now)
		conn, key, request := s.enrolled(t, "n1")
		clock.advance(25 * time.Hour)
		checkCode(t, connect(t, conn), codes.Unauthenticated, "renew it first")
		_, err := operatorv1.NewOperatorClient(conn).GetStatus(deadline(t), &operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unauthenticated, "renew it first")

		clock.advance(28 * 24 * time.Hour)
		m, err := fleetv1.NewFleetClient(conn).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
		if err != nil {
			t.Fatal(err)
		}
		checkCode(t, connect(t, conn), codes.Unauthenticated, "renew it first") // the connection still has the old certificate
		fresh := s.as(t, tls.Certificate{Certificate: [][]byte{m.GetIdentity().GetCertificate()}, PrivateKey: key})
		if err := connect(t, fresh); err != nil {
			t.Errorf("with its new certificate: %v", err)
		}
	})
}

func TestExpiredNodeIsRenewedOnlyWithTheRegisteredKey(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := &clock{}
		s := newSiteAt(t, clock.now)
		old, _, request := s.enrolled(t, "n1")
		_, _, another := s.enrolled(t, "n2")
		clock.advance(48 * time.Hour)
		_, err := fleetv1.NewFleetClient(old).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: another})
		checkCode(t, err, codes.PermissionDenied, "key does not match the certificate")
		s.node(t, "n1") // another machine enrolls under the same name
		_, err = fleetv1.NewFleetClient(old).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
		checkCode(t, err, codes.PermissionDenied, "another machine has enrolled under this node name")
		if _, err := s.control.Nodes.Revoke(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		_, err = fleetv1.NewFleetClient(old).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
		checkCode(t, err, codes.PermissionDenied, "was revoked")
	})
}

func TestNodeThatExpiredLongAgoIsNotRenewed(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := &clock{}
		s := newSiteAt(t, clock.now)
		conn, _, request := s.enrolled(t, "n1")
		clock.advance(31*24*time.Hour + time.Minute)
		_, err := fleetv1.NewFleetClient(conn).Renew(deadline(t), &fleetv1.RenewRequest{CertificateRequest: request})
		checkCode(t, err, codes.Unauthenticated, "past the renewal grace period")
	})
}

func TestExpiredOperatorIsRefused(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := &clock{}
		s := newSiteAt(t, clock.now)
		conn := s.operator(t)
		clock.advance(3 * 365 * 24 * time.Hour)
		_, err := operatorv1.NewOperatorClient(conn).GetStatus(deadline(t), &operatorv1.GetStatusRequest{})
		checkCode(t, err, codes.Unauthenticated, "certificate for admin expired on")
		_, err = fleetv1.NewFleetClient(conn).Renew(deadline(t), &fleetv1.RenewRequest{})
		checkCode(t, err, codes.Unauthenticated, "certificate for admin expired on")
	})
}

// The control node's certificate is valid for a day. The server must present a new one without a restart.
func TestServerCertificateIsRenewedWithoutARestart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clock := &clock{}
		s := newSiteAt(t, clock.now)
		for range 30 {
			clock.advance(23 * time.Hour)
			conn := s.dial(t, credentials.NewTLS(s.admin(t)))
			if _, err := operatorv1.NewOperatorClient(conn).GetStatus(deadline(t), &operatorv1.GetStatusRequest{}); err != nil {
				t.Fatal(err)
			}
			conn.Close()
		}
	})
}
