package tunnel

import (
	"bytes"
	"crypto/tls"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// corked buffers writes and sends them together on demand.
type corked struct {
	net.Conn
	held *bytes.Buffer // nil when uncorked
}

func (c *corked) Write(b []byte) (int, error) {
	if c.held != nil {
		return c.held.Write(b)
	}
	return c.Conn.Write(b)
}

type countsWrites struct {
	net.Conn
	writes atomic.Int32
}

func (c *countsWrites) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

func TestShortMessagesOverTLSAreForwardedTogether(t *testing.T) {
	authority := certtest.New(t)
	dialled, accepted := tcpPair(t)
	cork := &corked{Conn: dialled}
	client := tls.Client(cork, &tls.Config{RootCAs: authority.Pool(), ServerName: "127.0.0.1"})
	near := tls.Server(socket.New(accepted.(*net.TCPConn)),
		&tls.Config{Certificates: []tls.Certificate{authority.Issue(t, "127.0.0.1").TLS}})
	go near.Handshake()
	if err := client.Handshake(); err != nil {
		t.Fatal(err)
	}
	backend, accepted := tcpPair(t)
	far := &countsWrites{Conn: accepted}
	j := startTunnelAs(t, NewSet(Options{}), Tunnel{Client: near, Backend: far}, client, backend)

	const messages = 100
	message := bytes.Repeat([]byte("message "), 5)
	cork.held = new(bytes.Buffer)
	for range messages {
		client.Write(message)
	}
	held := cork.held.Bytes()
	cork.held = nil
	dialled.Write(held)
	backend.SetReadDeadline(time.Now().Add(30 * time.Second))
	expect(t, backend, "backend", bytes.Repeat(message, messages))
	if n := far.writes.Load(); n > messages/5 {
		t.Errorf("%d writes for %d messages", n, messages)
	}
	client.Close()
	backend.Close()
	<-j.done
}
