package health

import (
	"crypto/x509"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
)

// TestReasonNamesMissingAuthorities re-executes itself in an environment where crypto/x509 finds no CA
// certificates.
func TestReasonNamesMissingAuthorities(t *testing.T) {
	if os.Getenv("SSL_CERT_DIR") != "/missing" {
		again := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
		again.Env = append(os.Environ(), "SSL_CERT_FILE=/missing", "SSL_CERT_DIR=/missing")
		if out, err := again.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS") {
			t.Errorf("%v:\n%s", err, out)
		}
		return
	}
	if got := reasonFor(x509.UnknownAuthorityError{}, time.Now()); !strings.Contains(got, "this machine has no CA certificates") {
		t.Errorf("the reason is %q", got)
	}
}

func TestReasonsForUnixSockets(t *testing.T) {
	for errno, want := range map[syscall.Errno]string{
		syscall.ENOENT:       "the socket does not exist on this node",
		syscall.EACCES:       "permission denied: the node's user may not open the socket or a directory above it",
		syscall.ECONNREFUSED: "connection refused: nothing is listening on the socket",
	} {
		err := &upstream.DialError{Err: &net.OpError{Op: "dial", Net: "unix", Err: os.NewSyscallError("connect", errno)}}
		if got := reasonFor(err, time.Now()); got != want {
			t.Errorf("%v: %q", errno, got)
		}
	}
}
