package listener

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// A delayed ACK takes at least 40 ms. Other delays on a busy machine affect only some of the connections.
func TestRequestAfterHandshakeNeedsNoDelayedACK(t *testing.T) {
	authority := certtest.New(t)
	l := startTestListener(t, Options{TLS: staticTLS(serverConfig(t, authority))})
	const connections, enough = 50, 10
	fast := 0
	for n := 0; fast < enough; n++ {
		if n == connections {
			t.Fatalf("only %d of %d connections got the first response without a delay", fast, n)
		}
		nc := nodetest.Dial(t, l.Address())
		if err := nc.(*net.TCPConn).SetNoDelay(false); err != nil {
			t.Fatal(err)
		}
		c := tls.Client(nc, &tls.Config{RootCAs: authority.Pool(), ServerName: "127.0.0.1"})
		if err := c.Handshake(); err != nil {
			t.Fatal(err)
		}
		request := newRequester(t, c)
		began := time.Now()
		request()
		if time.Since(began) < 25*time.Millisecond {
			fast++
		}
		nc.Close()
	}
}
