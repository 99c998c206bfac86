package splice

import (
	"net"
	"testing"
)

func connect(t testing.TB) (near, far *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		dialed.Close()
		t.Fatal(err)
	}
	near, far = dialed.(*net.TCPConn), accepted.(*net.TCPConn)
	t.Cleanup(func() {
		near.Close()
		far.Close()
	})
	return near, far
}

// relayed is a path through a proxy: the test writes to source, a Mover transfers the data from src to dst, and the test reads it
// from sink.
type relayed struct{ source, src, dst, sink *net.TCPConn }

func newRelayed(t testing.TB) *relayed {
	t.Helper()
	r := new(relayed)
	r.source, r.src = connect(t)
	r.dst, r.sink = connect(t)
	return r
}
