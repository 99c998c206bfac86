package e2e

import (
	"net"
	"strconv"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

var freePort, isFree = porttest.Free, porttest.IsFree

func local(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// hold listens on a free port until the test ends or release is called.
func hold(t testing.TB) (address string, release func()) {
	t.Helper()
	l, err := net.Listen("tcp", local(freePort(t)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String(), func() { l.Close() }
}

// port returns the port of a host:port address.
func port(address string) int {
	_, text, _ := net.SplitHostPort(address)
	n, _ := strconv.Atoi(text)
	return n
}

// certificate returns a certificate for localhost, issued by a new CA.
func certificate(t *testing.T) certtest.Pair {
	t.Helper()
	return certtest.New(t).Issue(t, "127.0.0.1", "localhost")
}
