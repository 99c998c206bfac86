package http1conn_test

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// panicsInBody is a connection that panics at its second write.
type panicsInBody struct {
	net.Conn
	writes int
}

func (c *panicsInBody) Write(p []byte) (int, error) {
	if c.writes++; c.writes > 1 {
		panic("out of cheese")
	}
	return c.Conn.Write(p)
}

// An HTTP/1.0 client treats EOF as the end of the body.
func TestPanicInABodyWithoutLengthResetsTheConnection(t *testing.T) {
	read := make(chan struct{})
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		io.WriteString(w, "HTTP/1.1 200 OK\r\n\r\nhalf")
		<-read
		io.WriteString(w, " of it")
	})
	p := Start(t, RootSite(b.Port()))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	w := NewWire(t, nodetest.Dial(t, l.Addr().String()))
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		tcp := socket.New(accepted.(*net.TCPConn))
		p.Server.Serve(&panicsInBody{Conn: tcp}, tcp, netip.Addr{}, nil)
	}()
	w.Send("GET / HTTP/1.0\r\nHost: x\r\n\r\n")
	w.Head("HTTP/1.1 200")
	if got := w.ReadString(len("half")); got != "half" {
		t.Errorf("the body begins with %q", got)
	}
	close(read)
	if rest, err := io.ReadAll(w.In); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the body ends with %q and the error %v, want a reset", rest, err)
	}
	Wait(t, "the connection ends", served)
}
