package agent

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/trust/skew"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// renewTimeout is the timeout for a certificate renewal.
const renewTimeout = 10 * time.Second

// renew requests a new certificate for the identity's key.
func (a *Agent) renew(ctx context.Context, to *established, conn *grpc.ClientConn, id *Identity) (*Identity, error) {
	request, err := id.request()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	response, err := fleetv1.NewFleetClient(conn).Renew(ctx, &fleetv1.RenewRequest{CertificateRequest: request})
	if err != nil {
		code := status.Code(err)
		// Unauthenticated means that the certificate expired too long ago.
		to.unregistered = code == codes.PermissionDenied || code == codes.Unauthenticated
		return nil, plainError(err)
	}
	fresh, err := newIdentity(id.Name, id.KeyPEM, response.GetIdentity())
	if err != nil {
		return nil, err
	}
	if len(fresh.Voucher) == 0 {
		fresh.Voucher = id.Voucher // older control nodes send none
	}
	fresh.keep(id)
	from, until := fresh.Lifetime()
	a.renewed = a.options.Now()
	// Certificates are backdated by skew.Tolerance.
	if ahead := a.renewed.Sub(from.Add(skew.Tolerance)); ahead.Abs() > skew.Tolerance {
		a.options.Logger.Warn("clock skew between this node and the control node; synchronize the clocks",
			"ahead", ahead.Round(time.Second))
	}
	a.options.Logger.Info("renewed the node's certificate", "until", until)
	return fresh, nil
}

// renewalDue reports whether the certificate is old enough to be renewed.
func (a *Agent) renewalDue(id *Identity) bool {
	now := a.options.Now()
	return !now.Before(id.renewAt()) && now.Sub(a.renewed) >= renewalInterval
}

// expired reports whether the certificate has expired by the node's clock or was rejected by a control node.
func (a *Agent) expired() bool {
	_, until := a.identity.Load().Lifetime()
	return a.certificateRejected || a.options.Now().After(until)
}

// renewExpired renews an expired certificate, for example after a long shutdown. The control node accepts an
// expired certificate only for the renewal RPC, so the caller must reconnect afterwards.
func (a *Agent) renewExpired(ctx context.Context, to *established, conn *grpc.ClientConn) error {
	fresh, err := a.renew(ctx, to, conn, a.identity.Load())
	if err != nil {
		return err
	}
	a.certificateRejected = false
	a.identity.Store(fresh)
	if err := fresh.save(a.options.DataDir); err != nil {
		a.options.Logger.Error("cannot save the renewed certificate; it will be renewed again at the next start", "error", err)
	}
	return nil
}
