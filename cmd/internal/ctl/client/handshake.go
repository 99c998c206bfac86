package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// recordingTLS keeps the error of a failed TLS handshake, which gRPC reports only as text.
type recordingTLS struct {
	credentials.TransportCredentials
	failure atomic.Pointer[error]
}

// ClientHandshake implements [credentials.TransportCredentials].
func (r *recordingTLS) ClientHandshake(
	ctx context.Context, name string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := r.TransportCredentials.ClientHandshake(ctx, name, raw)
	if err != nil {
		r.failure.CompareAndSwap(nil, &err)
		return nil, nil, err
	}
	return alertRecorder{conn, r}, info, nil
}

// cause returns the handshake's error if a call failed because of it, and otherwise the call's error.
func (r *recordingTLS) cause(err error) error {
	if failure := r.failure.Load(); failure != nil && status.Code(err) == codes.Unavailable {
		return transportError{*failure}
	}
	return err
}

// alertRecorder records the server's rejection of the client certificate, which TLS 1.3 sends after the handshake.
type alertRecorder struct {
	net.Conn
	to *recordingTLS
}

func (c alertRecorder) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if isAlert(err, alertBadCertificate, alertCertificateExpired, alertUnknownCertificate, alertUnknownCA) {
		c.to.failure.CompareAndSwap(nil, &err)
	}
	return n, err
}

// RFC 8446, section 6.
const (
	alertBadCertificate     tls.AlertError = 42
	alertCertificateExpired tls.AlertError = 45
	alertUnknownCertificate tls.AlertError = 46
	alertUnknownCA          tls.AlertError = 48
)

// isAlert reports whether the server sent one of the alerts. crypto/tls does not export the type of a received
// alert, but formats both types alike.
func isAlert(err error, alerts ...tls.AlertError) bool {
	op, ok := errors.AsType[*net.OpError](err)
	for _, alert := range alerts {
		if ok && op.Err != nil && op.Err.Error() == alert.Error() {
			return true
		}
	}
	return false
}

// transportError is an error of dialing or of the TLS handshake.
type transportError struct{ error }

func (e transportError) Unwrap() error { return e.error }

// unreachableError means that no control node responded at an address. The condition may be temporary.
type unreachableError struct{ reason string }

func (e unreachableError) Error() string { return e.reason }

// connectError turns a connection failure into an actionable error.
func connectError(address, file string, err error) error {
	s := status.Convert(err)
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	outOfDate := isInvalid && invalid.Reason == x509.Expired
	switch {
	case errors.As(err, new(controlRequiredError)):
		return err
	case errors.As(err, new(x509.UnknownAuthorityError)),
		isAlert(err, alertBadCertificate, alertUnknownCertificate, alertUnknownCA):
		return fmt.Errorf("the server at %s does not belong to the cluster of %s, or the cluster CA has been "+
			"rotated; after a rotation, use a new context (pyservectl context create) or a fresh copy of a control "+
			"node's admin.yaml", address, file)
	case outOfDate && time.Now().Before(invalid.Cert.NotBefore):
		return fmt.Errorf("the certificate of the control node at %s is not valid yet: check the clocks of both "+
			"machines: %w", address, err)
	case outOfDate, isAlert(err, alertCertificateExpired):
		return fmt.Errorf("a certificate in %s or on the control node at %s has expired, or a clock is wrong: %w",
			file, address, err)
	case errors.As(err, new(tls.RecordHeaderError)):
		return fmt.Errorf("the server at %s is not a control node: use a control node's --listen address, port "+
			"7400 by default", address)
	case errors.Is(err, syscall.ECONNREFUSED):
		return unreachableError{fmt.Sprintf("cannot reach a control node at %s: connection refused; is it running?", address)}
	case s.Code() == codes.DeadlineExceeded:
		return unreachableError{fmt.Sprintf("cannot reach a control node at %s: timed out", address)}
	case s.Code() == codes.Unavailable, errors.As(err, new(transportError)):
		return unreachableError{
			fmt.Sprintf("cannot reach a control node at %s: %s", address, strings.TrimPrefix(s.Message(), "connection error: ")),
		}
	}
	return fmt.Errorf("the control node at %s returned an error: %s", address, s.Message())
}
