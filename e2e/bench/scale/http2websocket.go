//lint:file-ignore SA1019 http.Transport rejects the :protocol pseudo-header, which extended CONNECT needs.

package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// http2Dialer opens WebSockets over HTTP/2 (RFC 8441). They are streams on one connection and so share a file
// descriptor.
type http2Dialer struct {
	transport *http2.Transport
	ctx       context.Context
	cancel    context.CancelFunc
	group     sync.WaitGroup
}

// newHTTP2Dialer returns a dialer that connects lazily. The caller must call close.
func newHTTP2Dialer() *http2Dialer {
	d := &http2Dialer{transport: &http2.Transport{
		AllowHTTP: true, DisableCompression: true,
		DialTLSContext: func(ctx context.Context, network, address string, _ *tls.Config) (net.Conn, error) { // HTTP/2 without TLS
			return (&net.Dialer{}).DialContext(ctx, network, address)
		},
	}}
	d.ctx, d.cancel = context.WithCancel(context.Background())
	return d
}

// close closes all streams.
func (d *http2Dialer) close() {
	d.cancel()
	d.group.Wait()
	d.transport.CloseIdleConnections()
}

// dial returns an in-memory connection for a websocket.Dialer. The dialer's HTTP/1.1 handshake is translated to
// an HTTP/2 extended CONNECT request.
func (d *http2Dialer) dial(_ context.Context, _, address string) (net.Conn, error) {
	client, server := net.Pipe()
	d.group.Go(func() {
		defer server.Close()
		d.translate(server, address)
	})
	return client, nil
}

// translate converts an HTTP/1.1 handshake to an extended CONNECT and copies data in both directions.
func (d *http2Dialer) translate(client net.Conn, address string) {
	in := bufio.NewReaderSize(client, 512)
	handshake, err := http.ReadRequest(in)
	if err != nil {
		return // the client has given up
	}
	stream := (&http.Request{
		Method: http.MethodConnect, URL: &url.URL{Scheme: "http", Host: address, Path: handshake.URL.Path},
		Host: handshake.Host, Body: io.NopCloser(in),
		Header: http.Header{":protocol": {"websocket"}, "Sec-Websocket-Version": handshake.Header["Sec-Websocket-Version"]},
	}).WithContext(d.ctx)
	response, err := d.transport.RoundTrip(stream)
	if err != nil {
		return
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		response.Write(client)
		return
	}
	fmt.Fprintf(client, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Accept: %s\r\n\r\n",
		harness.WebSocketAccept([]byte(handshake.Header.Get("Sec-Websocket-Key"))))
	io.Copy(client, response.Body)
}
