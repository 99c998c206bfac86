// Package porttest provides loopback ports for tests: ports that refuse connections, and ports to listen on
// later. A closed listener's port is safe for neither, because the kernel may give it to a concurrent test.
package porttest

import (
	"net"
	"testing"
)

// Closed returns an address that refuses connections until the test ends. It is the local address of an open
// client connection, so no other process can listen on it.
func Closed(t testing.TB) *net.TCPAddr {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client.LocalAddr().(*net.TCPAddr)
}
