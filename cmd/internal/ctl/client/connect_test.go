package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestContextEndpointsAreUpdated(t *testing.T) {
	for name, tt := range map[string]struct {
		file, known, flag []string
		responded         string
		want              string // empty if the file is unchanged
	}{
		"up to date": {file: []string{"a:1", "b:1"}, known: []string{"b:1", "a:1"}, responded: "a:1"},
		"two controls have joined": {
			file: []string{"a:1"}, known: []string{"a:1", "b:1", "c:1"}, responded: "a:1", want: "a:1 b:1 c:1",
		},
		"the first one is gone": {
			file: []string{"a:1", "b:1"}, known: []string{"b:1", "c:1"}, responded: "b:1", want: "b:1 c:1 a:1",
		},
		"a tunnel is kept": {
			file: []string{"localhost:9", "a:1"}, known: []string{"a:1"}, responded: "a:1", want: "a:1 localhost:9",
		},
		"through a tunnel": {
			file: []string{"localhost:9"}, known: []string{"a:1"}, responded: "localhost:9", want: "localhost:9 a:1",
		},
		"--control does not go first": {
			file: []string{"a:1"}, known: []string{"a:1", "b:1"}, flag: []string{"x:1"}, responded: "x:1", want: "a:1 b:1",
		},
		"--control, all known": {
			file: []string{"a:1", "b:1"}, known: []string{"a:1", "b:1"}, flag: []string{"b:1"}, responded: "b:1",
		},
	} {
		s := &Dialer{knownControls: tt.known, Controls: tt.flag}
		if got := strings.Join(s.updatedEndpoints(tt.file, tt.responded), " "); got != tt.want {
			t.Errorf("%s: %q, want %q", name, got, tt.want)
		}
	}
	s := &Dialer{knownControls: []string{"b:1"}, usingNode: true}
	if got := s.updatedEndpoints([]string{"a:1"}, "node:1"); got != nil {
		t.Errorf("the response of a node changes the context to %v", got)
	}
	many := []string{"a:1"}
	for i := range 30 {
		many = append(many, strings.Repeat("x", i+1)+":1")
	}
	s = &Dialer{knownControls: []string{"new:1"}}
	if got := s.updatedEndpoints(many, "a:1"); len(got) != maxEndpoints || got[1] != "new:1" {
		t.Errorf("of many: %v", got)
	}
}

func TestContextFileOrder(t *testing.T) {
	home, here := t.TempDir(), t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("PYSERVE_CONTEXT", "")
	t.Chdir(here)
	s := &Dialer{root: t.TempDir()}
	var warnings strings.Builder
	if _, err := s.contextFile(&warnings); err == nil || !strings.Contains(err.Error(), "--context FILE") {
		t.Errorf("the error is %v", err)
	}
	check := func(want string) {
		t.Helper()
		if got, err := s.contextFile(&warnings); err != nil || got != want {
			t.Errorf("got %q, %v, want %q", got, err, want)
		}
	}
	put := func(path string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{
		"var/lib/pyserve/run/control/admin.yaml", "var/lib/pyserve/control/admin.yaml",
		"data/control/admin.yaml", "data/admin.yaml",
	} {
		s.root = t.TempDir()
		put(filepath.Join(s.root, name))
		check(filepath.Join(s.root, name))
	}
	put(filepath.Join(s.root, "data/control/admin.yaml"))
	check(filepath.Join(s.root, "data/admin.yaml"))
	put(filepath.Join(s.root, serviceContexts[0]))
	if _, err := s.contextFile(&warnings); err == nil || !strings.Contains(err.Error(), "choose one") {
		t.Errorf("with two installed contexts, the error is %v", err)
	}
	local := filepath.Join("data", "control", "admin.yaml")
	put(filepath.Join(here, local))
	check(local)
	user := filepath.Join(home, ".pyserve", "admin.yaml")
	put(user)
	t.Setenv("PYSERVE_CONTROL", "of pyserve")
	check(user)
	if warnings.Len() > 0 {
		t.Errorf("warnings: %s", &warnings)
	}
	t.Setenv("PYSERVE_CONTXET", "/from/environment")
	t.Setenv("pyserve_context", "/from/environment")
	check(user)
	for _, name := range []string{"PYSERVE_CONTXET", "pyserve_context"} {
		if !strings.Contains(warnings.String(), "unknown environment variable "+name+"; did you mean PYSERVE_CONTEXT?") {
			t.Errorf("no warning of %s: %q", name, &warnings)
		}
	}
	t.Setenv("PYSERVE_CONTEXT", "/from/environment")
	check("/from/environment")
	s.ContextFile = "/from/flag"
	check("/from/flag")
}

func TestConnectErrors(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want string
	}{
		{transportError{&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}},
			"cannot reach a control node at x:1: connection refused; is it running?"},
		{transportError{x509.UnknownAuthorityError{}}, "does not belong to the cluster of admin.yaml"},
		{transportError{&net.OpError{Op: "remote error", Err: alertBadCertificate}}, "does not belong to the cluster of admin.yaml"},
		{transportError{&net.OpError{Op: "remote error", Err: alertCertificateExpired}}, "has expired, or a clock is wrong"},
		{transportError{x509.CertificateInvalidError{Reason: x509.Expired, Cert: &x509.Certificate{}}},
			"has expired, or a clock is wrong"},
		{transportError{x509.CertificateInvalidError{
			Reason: x509.Expired, Cert: &x509.Certificate{NotBefore: time.Now().Add(time.Hour)},
		}}, "is not valid yet: check the clocks"},
		{status.Error(codes.Unauthenticated, "context ci expired on Monday"), "returned an error: context ci expired on Monday"},
		{status.Error(codes.DeadlineExceeded, "context deadline exceeded"), "cannot reach a control node at x:1: timed out"},
		{status.Error(codes.Unavailable, "connection error: something"), "cannot reach a control node at x:1: something"},
		{transportError{tls.RecordHeaderError{}},
			"the server at x:1 is not a control node: use a control node's --listen"},
		{status.Error(codes.PermissionDenied, "not you"), "the control node at x:1 returned an error: not you"},
	} {
		if got := connectError("x:1", "admin.yaml", tt.err); !strings.Contains(got.Error(), tt.want) {
			t.Errorf("%v became %q, want %q", tt.err, got, tt.want)
		}
	}
	if err := RPCError(nil); err != nil {
		t.Errorf("nothing became %v", err)
	}
	if err := RPCError(io.EOF); !errors.Is(err, io.EOF) {
		t.Errorf("another error became %v", err)
	}
}

func TestAddressHint(t *testing.T) {
	away, refused := connectError("x:1", "admin.yaml", status.Error(codes.DeadlineExceeded, "")),
		connectError("x:1", "admin.yaml", status.Error(codes.PermissionDenied, "revoked"))
	if got := addressHint(away, true); !strings.Contains(got, "also works with a node") {
		t.Errorf("no control responds: %q", got)
	}
	if got := addressHint(away, false); !strings.Contains(got, "if the control nodes have moved") {
		t.Errorf("no control responds to a change: %q", got)
	}
	if got := addressHint(refused, true); got != "" {
		t.Errorf("a control refuses the caller: %q", got)
	}
}

// Control nodes before 0.4.0 send no details.
func TestRefusalsWithoutDetails(t *testing.T) {
	const denied = "alice has the role viewer, and Drain needs the role operator"
	for sent, want := range map[error]string{
		status.Error(codes.PermissionDenied, denied):              denied,
		status.Error(codes.Unimplemented, "unknown method Purge"): "this command requires a newer control node",
	} {
		if got := RPCError(sent); got != (RefusedError{want}) {
			t.Errorf("RPCError(%v) = %#v, want a RefusedError with %q", sent, got, want)
		}
	}
}
