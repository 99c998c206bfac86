package e2e

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// narrowSocket gives a socket a realistic segment size and small buffers. With the loopback defaults,
// thousands of stalled connections would exhaust the machine's TCP memory.
func narrowSocket(_, _ string, raw syscall.RawConn) error {
	return raw.Control(func(fd uintptr) {
		syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1400)
		syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, 16<<10)
		syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_SNDBUF, 16<<10)
	})
}

// dialNarrow opens a connection that is closed when ctx is done.
func dialNarrow(ctx context.Context, address string) (net.Conn, error) {
	c, err := (&net.Dialer{Control: narrowSocket, Timeout: patience}).DialContext(ctx, "tcp", address)
	if err == nil {
		c.(*net.TCPConn).SetLinger(0) // leaves no port in TIME_WAIT
		context.AfterFunc(ctx, func() { c.Close() })
	}
	return c, err
}

// stallingBackend responds to GET with endless text. For other requests it reads 1 MiB, so that windows grow,
// and then stalls.
type stallingBackend struct {
	port    int
	serving sync.WaitGroup

	mu    sync.Mutex // guards conns
	conns []net.Conn
}

func startStallingBackend(t *testing.T) *stallingBackend {
	l, err := (&net.ListenConfig{Control: narrowSocket}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b, random := &stallingBackend{port: port(l.Addr().String())}, make([]byte, 192<<10)
	rand.Read(random)
	text := base64.StdEncoding.AppendEncode(nil, random)
	var accepting sync.WaitGroup
	accepting.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			b.mu.Lock()
			b.conns = append(b.conns, c)
			b.mu.Unlock()
			b.serving.Go(func() { b.serve(c, text) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		accepting.Wait()
		b.disconnect()
		b.serving.Wait()
	})
	return b
}

func (b *stallingBackend) serve(c net.Conn, text []byte) {
	r, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil {
		return
	}
	if r.Method != http.MethodGet {
		io.CopyN(io.Discard, r.Body, 1<<20)
		return
	}
	_, err = io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nTransfer-Encoding: chunked\r\n\r\n7fffffff\r\n")
	for err == nil {
		_, err = c.Write(text)
	}
}

// disconnect closes all connections. The node would otherwise keep stalled uploads until their timeout.
func (b *stallingBackend) disconnect() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.conns {
		c.Close()
	}
	b.conns = nil
}

// stallDownload reads only the status of a response.
func (n *overloadedNode) stallDownload(ctx context.Context, _ func()) error {
	c, err := dialNarrow(ctx, n.plain)
	if err != nil {
		return err
	}
	c.SetDeadline(time.Now().Add(2 * patience))
	io.WriteString(c, "GET /download HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n")
	status := make([]byte, len("HTTP/1.1 200"))
	if _, err := io.ReadFull(c, status); err != nil {
		return err
	}
	switch string(status) {
	case "HTTP/1.1 200":
		return nil
	case "HTTP/1.1 503":
		return c.Close()
	}
	return fmt.Errorf("got %q, want 200 or 503", status)
}

// stallBufferedUpload sends 8 MiB of a body, but not its last byte.
func (n *overloadedNode) stallBufferedUpload(ctx context.Context, started func()) error {
	c, err := dialNarrow(ctx, n.plain)
	if err != nil {
		return err
	}
	const size = 8 << 20
	_, err = fmt.Fprintf(c, "PUT /buffered HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n", size+1)
	started()
	for piece, sent := make([]byte, 32<<10), 0; err == nil && sent < size; sent += len(piece) {
		_, err = c.Write(piece) // fails once the node has rejected the request
	}
	return nil
}

// uploadToStalledBackend sends as much as HTTP/2 flow control allows, simulating a client 100 ms away.
func (n *overloadedNode) uploadToStalledBackend(ctx context.Context, started func()) error {
	raw, err := dialNarrow(ctx, n.secure)
	if err != nil {
		return err
	}
	c := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
	if _, err := io.WriteString(c, http2.ClientPreface); err != nil {
		return err
	}
	var head bytes.Buffer
	encoder := hpack.NewEncoder(&head)
	for _, h := range [][2]string{
		{":method", "PUT"}, {":scheme", "https"}, {":path", "/upload"}, {":authority", "x"}, {"content-length", "100000000"},
	} {
		encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	in := bufio.NewReader(c)
	framer := http2.NewFramer(c, in)
	framer.WriteSettings()
	framer.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: head.Bytes(), EndHeaders: true})
	started()
	for window, data := 65_535, make([]byte, 16<<10); ; { // the node does not limit the connection's window
		delayed := in.Buffered() == 0
		frame, err := framer.ReadFrame()
		if err != nil || delayed && !pause(ctx, 100*time.Millisecond) {
			return nil
		}
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			if !f.IsAck() {
				framer.WriteSettingsAck()
			}
		case *http2.WindowUpdateFrame:
			if f.StreamID == 1 {
				window += int(f.Increment)
			}
		case *http2.RSTStreamFrame:
			return nil // rejected; the connection stays open, as a browser's would
		}
		for ; window > 0; window -= min(window, len(data)) {
			if framer.WriteData(1, false, data[:min(window, len(data))]) != nil {
				return nil
			}
		}
	}
}
