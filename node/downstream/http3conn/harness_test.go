package http3conn_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quic-go/qpack"
	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
	"github.com/quic-go/quic-go/quicvarint"

	"github.com/pyserve/pyserve/node/downstream/http3conn"
	"github.com/pyserve/pyserve/node/downstream/listener"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// front is a proxy that speaks HTTP/3.
type front struct {
	*Proxy
	http3   *listener.HTTP3
	address string
	client  *tls.Config
}

func start(t testing.TB, sites ...Site) *front { return startWith(t, Settings{}, sites...) }

func startWith(t testing.TB, s Settings, sites ...Site) *front {
	t.Helper()
	server, client := Secure(t)
	server.NextProtos, client.NextProtos = []string{"h3"}, []string{"h3"}
	f := &front{Proxy: StartWith(t, s, sites...), client: client}
	var err error
	f.http3, err = listener.BindHTTP3(t.Context(), &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, listener.HTTP3Options{
		Server: f.Server, TLS: func() *tls.Config { return server }, Config: func() *quic.Config { return http3conn.Config(time.Minute) },
		CloseAfterResponse: func() bool {
			return s.Stale != nil && s.Stale()
		}, Keys: func() listener.QUICKeys { return listener.QUICKeys{} },
	})
	if err == nil {
		err = f.http3.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		f.http3.Drain(ctx)
	})
	f.address = f.http3.Address()
	return f
}

// browse returns an HTTP/3 client and the proxy's URL.
func (f *front) browse(t testing.TB) (*http.Client, string) {
	transport := &http3.Transport{TLSClientConfig: f.client, DisableCompression: true}
	t.Cleanup(func() { transport.Close() })
	return &http.Client{Transport: transport, Timeout: time.Minute}, "https://" + f.address
}

// raw is a client that writes each frame itself.
type raw struct {
	*quic.Conn
	t testing.TB
}

// connect connects without opening a stream.
func (f *front) connect(t testing.TB) *raw {
	t.Helper()
	c, err := quic.DialAddr(t.Context(), f.address, f.client, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.CloseWithError(0, "") })
	return &raw{c, t}
}

// uni opens a unidirectional stream and sends b.
func (c *raw) uni(b ...byte) *quic.SendStream {
	c.t.Helper()
	s, err := c.OpenUniStream()
	if err == nil {
		_, err = s.Write(b)
	}
	if err != nil {
		c.t.Fatal(err)
	}
	return s
}

func frame(kind uint64, payload string) []byte {
	return append(quicvarint.Append(quicvarint.Append(nil, kind), uint64(len(payload))), payload...)
}

// headers returns a HEADERS frame with the given name-value pairs.
func headers(pairs ...string) []byte {
	var section bytes.Buffer
	e := qpack.NewEncoder(&section)
	for i := 0; i < len(pairs); i += 2 {
		e.WriteField(qpack.HeaderField{Name: pairs[i], Value: pairs[i+1]})
	}
	return frame(1, section.String())
}

func ordinary(method, path string, more ...string) []byte {
	return headers(append([]string{":method", method, ":scheme", "https", ":authority", "x", ":path", path}, more...)...)
}

// outcome is what the client has received on a stream.
type outcome struct {
	statuses []string // 1xx responses first
	fields   map[string]string
	body     string
	trailers map[string]string
	err      string // stream or connection error
}

func (o outcome) String() string {
	return fmt.Sprintf("%s %q %s", strings.Join(o.statuses, " "), o.body, o.err)
}

// send opens a stream, sends the frames, closes the stream and returns the outcome.
func (c *raw) send(frames ...[]byte) outcome {
	c.t.Helper()
	s, err := c.OpenStreamSync(c.t.Context())
	if err != nil {
		return outcome{err: codeIn(err)}
	}
	s.Write(bytes.Join(frames, nil)) // fails if the proxy has closed the stream
	s.Close()
	return await(s)
}

// await reads a stream until it ends.
func await(s *quic.Stream) (o outcome) {
	in := bufio.NewReader(s)
	for {
		kind, err := quicvarint.Read(in)
		if err == io.EOF {
			return o
		}
		size, sizeErr := quicvarint.Read(in)
		payload := make([]byte, size)
		_, readErr := io.ReadFull(in, payload)
		if err := errors.Join(err, sizeErr, readErr); err != nil {
			o.err = codeIn(err)
			return o
		}
		if kind == 0 {
			o.body += string(payload)
			continue
		}
		fields := map[string]string{}
		for next := qpack.NewDecoder().Decode(payload); ; {
			f, err := next()
			if err != nil {
				break
			}
			fields[f.Name] = f.Value
		}
		if status := fields[":status"]; status != "" {
			o.statuses, o.fields = append(o.statuses, status), fields
		} else {
			o.trailers = fields
		}
	}
}

// codeIn returns the code of a quic-go error.
func codeIn(err error) string {
	var stream *quic.StreamError
	var connection *quic.ApplicationError
	switch {
	case errors.As(err, &stream):
		return fmt.Sprintf("stream 0x%x", uint64(stream.ErrorCode))
	case errors.As(err, &connection):
		return fmt.Sprintf("connection 0x%x", uint64(connection.ErrorCode))
	}
	return err.Error()
}
