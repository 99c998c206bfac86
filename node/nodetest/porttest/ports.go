// Package porttest has ports of 127.0.0.1 for tests: ports that refuse connections, and ports that a test listens on later. The port of a
// closed listener is neither for long: the kernel gives it to the next listener or client, which may be one of a test that runs beside.
package porttest

import (
	"net"
	"testing"
)

// Closed returns an address that refuses connections until the end of the test. It is the client's address of an open connection, so that no
// other process can listen there.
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
