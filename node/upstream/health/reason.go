package health

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/textproto"
	"strings"
	"syscall"
	"time"
	"unicode"

	"github.com/pyserve/pyserve/node/upstream"
)

// maxReason is the maximum length in bytes of a backend or library error message.
const maxReason = 160

// failure is an error whose message is used as the failure reason.
type failure string

func (f failure) Error() string { return string(f) }

// reasonFor describes an error for operators. It omits the backend's address, which is always displayed
// alongside, but names an unresolvable host.
func reasonFor(err error, now time.Time) string {
	var (
		timeout  net.Error
		unknown  *upstream.ResolveError
		protocol textproto.ProtocolError
	)
	if reason := socketReason(err); reason != "" {
		return reason
	}
	switch {
	case errors.As(err, &unknown):
		return clip(unknown.Error())
	case errors.As(err, &timeout) && timeout.Timeout():
		return "connection timed out"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused"
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return "connection reset"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "connection closed without a response"
	case errors.As(err, &protocol), strings.HasPrefix(err.Error(), "malformed "):
		return "the response is not HTTP"
	}
	if reason := certificateReason(err, now); reason != "" {
		return reason
	}
	return clip(innermost(err))
}

// socketReason describes why a Unix socket could not be opened. It returns "" for other errors.
func socketReason(err error) string {
	var op *net.OpError
	if !errors.As(err, &op) || op.Net != "unix" || op.Op != "dial" {
		return ""
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "the socket does not exist on this node"
	case errors.Is(err, fs.ErrPermission):
		return "permission denied: the node's user may not open the socket or a directory above it"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "connection refused: nothing is listening on the socket"
	case errors.Is(err, syscall.EAGAIN):
		return "connection refused: the socket's accept queue is full"
	}
	return ""
}

// isLocalFailure reports whether this machine ran out of a resource, such as file descriptors, so that the
// probe result is meaningless. It excludes EADDRNOTAVAIL, which may mean a missing address family that
// operators need to know about.
func isLocalFailure(err error) bool {
	for _, e := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// certificateReason describes a TLS handshake error. It returns "" for other errors.
func certificateReason(err error, now time.Time) string {
	var (
		notTLS    tls.RecordHeaderError
		authority x509.UnknownAuthorityError
		name      x509.HostnameError
		invalid   x509.CertificateInvalidError
	)
	switch {
	case errors.As(err, &notTLS):
		return "the backend does not speak TLS"
	case errors.As(err, &authority) && !hasSystemCAs():
		return "certificate signed by unknown authority; this machine has no CA certificates, so set tls.ca_file or install them"
	case errors.As(err, &authority):
		return "certificate signed by unknown authority"
	case errors.As(err, &name):
		return fmt.Sprintf("certificate is not valid for %s", clip(name.Host))
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired && invalid.Cert != nil:
		if now.Before(invalid.Cert.NotBefore) {
			return "certificate is not valid before " + invalid.Cert.NotBefore.UTC().Format(time.RFC3339)
		}
		return "certificate expired at " + invalid.Cert.NotAfter.UTC().Format(time.RFC3339)
	}
	return ""
}

// hasSystemCAs reports whether the system has CA certificates. Minimal container images have none.
func hasSystemCAs() bool {
	pool, err := x509.SystemCertPool()
	return err == nil && !pool.Equal(x509.NewCertPool())
}

// innermost returns the message of the innermost wrapped error.
func innermost(err error) string {
	for {
		inner := errors.Unwrap(err)
		if inner == nil {
			return err.Error()
		}
		err = inner
	}
}

// clip converts s to a single printable line and truncates it.
func clip(s string) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
	if len(s) > maxReason {
		s = shorten(s, maxReason) + "…"
	}
	return s
}

// shorten truncates s to at most n bytes, on a rune boundary.
func shorten(s string, n int) string { return strings.ToValidUTF8(s[:min(len(s), n)], "") }
