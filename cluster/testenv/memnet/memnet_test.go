package memnet

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// connect opens a connection from a host to a new listener.
func connect(t *testing.T, n *Network, from, to string) (client, server net.Conn) {
	t.Helper()
	l, err := n.Listen(to)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if client, err = n.Dialer(from)(t.Context(), to); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	return client, server
}

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: error = %v, want %v", what, got, want)
	}
}

func TestCloseDeliversPendingData(t *testing.T) {
	n := New()
	client, server := connect(t, n, "a", "b:1")
	if got := n.Dialed("a"); !slices.Equal(got, []string{"b:1"}) {
		t.Errorf("Dialed = %q, want b:1", got)
	}

	io.WriteString(client, "hello")
	client.Close()
	data, err := io.ReadAll(server)
	wantError(t, "read", err, nil)
	if string(data) != "hello" {
		t.Errorf("data = %q, want hello", data)
	}
	_, err = client.Read(data)
	wantError(t, "read after Close", err, net.ErrClosed)
	if got := n.Dialed("a"); got != nil {
		t.Errorf("Dialed after Close = %q, want none", got)
	}
}

func TestBlockAffectsOneDirection(t *testing.T) {
	n := New()
	blocked, _ := connect(t, n, "a", "b:1")
	reverse, _ := connect(t, n, "b", "a:1")

	unblock := n.Block("a", "b")
	_, err := blocked.Read(make([]byte, 1))
	wantError(t, "read", err, syscall.ECONNRESET)
	_, err = n.Dialer("a")(t.Context(), "b:1")
	wantError(t, "dial", err, syscall.EHOSTUNREACH)
	_, err = io.WriteString(reverse, "x")
	wantError(t, "write in the other direction", err, nil)

	unblock()
	_, err = n.Dialer("a")(t.Context(), "b:1")
	wantError(t, "dial of a closed port", err, syscall.ECONNREFUSED)
}

func TestDeadlineAndThrottleUseVirtualTime(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := New()
		n.Throttle("b:1", 1000)
		client, _ := connect(t, n, "a", "b:1")
		start := time.Now()

		client.Write(make([]byte, 10_000))
		client.SetDeadline(time.Now().Add(time.Hour))
		_, err := client.Read(make([]byte, 1))
		wantError(t, "read", err, os.ErrDeadlineExceeded)
		if got, want := time.Since(start), time.Hour+10*time.Second; got != want {
			t.Errorf("elapsed = %s, want %s", got, want)
		}
	})
}
