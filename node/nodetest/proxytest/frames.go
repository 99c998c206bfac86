package proxytest

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Framed is an HTTP/2 client connection for tests that write raw frames.
type Framed struct {
	*http2.Framer
	t      testing.TB
	Conn   net.Conn
	Block  bytes.Buffer
	Encode *hpack.Encoder
	Server map[http2.SettingID]uint32
}

// ConnectFrames connects to p and speaks HTTP/2 with prior knowledge.
func ConnectFrames(t testing.TB, p *Proxy) *Framed {
	t.Helper()
	return NewFramed(t, nodetest.Dial(t, p.Address))
}

func NewFramed(t testing.TB, nc net.Conn, settings ...http2.Setting) *Framed {
	t.Helper()
	c := &Framed{Framer: http2.NewFramer(nc, nc), t: t, Conn: nc, Server: make(map[http2.SettingID]uint32)}
	c.AllowIllegalWrites = true
	c.ReadMetaHeaders = hpack.NewDecoder(4096, nil)
	c.Encode = hpack.NewEncoder(&c.Block)
	if _, err := io.WriteString(nc, http2.ClientPreface); err != nil {
		t.Fatal(err)
	}
	c.Sent(c.WriteSettings(settings...))
	f, err := c.ReadFrame()
	if err != nil {
		t.Fatal(err)
	}
	f.(*http2.SettingsFrame).ForeachSetting(func(s http2.Setting) error {
		c.Server[s.ID] = s.Val
		return nil
	})
	c.Sent(c.WriteSettingsAck())
	return c
}

func (c *Framed) Sent(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// Fields encodes name-value pairs with HPACK.
func (c *Framed) Fields(pairs ...string) []byte {
	c.Block.Reset()
	for i := 0; i+1 < len(pairs); i += 2 {
		c.Encode.WriteField(hpack.HeaderField{Name: pairs[i], Value: pairs[i+1]})
	}
	return bytes.Clone(c.Block.Bytes())
}

// Open sends a HEADERS frame. end sets END_STREAM.
func (c *Framed) Open(stream uint32, end bool, pairs ...string) {
	c.t.Helper()
	c.Sent(c.WriteHeaders(http2.HeadersFrameParam{
		StreamID: stream, BlockFragment: c.Fields(pairs...), EndStream: end, EndHeaders: true,
	}))
}

// Limits of packages http2 and http2conn.
const (
	MaxStreams     = 250
	MaxFrame       = 16 << 10
	MaxHeaderBytes = http1.MaxHead
	MaxBlock       = 2 * MaxHeaderBytes
	HeaderTable    = 4096
	FirstWindow    = 64 << 10
)

// Ordinary returns a request's pseudo-headers, followed by the name-value pairs in more.
func Ordinary(method, path string, more ...string) []string {
	return append([]string{":method", method, ":scheme", "http", ":authority", "x", ":path", path}, more...)
}

// Outcome records the response and errors received on a stream.
type Outcome struct {
	Status  string
	Header  map[string][]string
	Body    string
	Trailer map[string][]string
	Interim []string
	Ended   bool           // END_STREAM was received
	Reset   *http2.ErrCode // stream reset code
	GoAway  *http2.ErrCode
	Leaving bool // GOAWAY with NO_ERROR was received
	Closed  bool
}

func (o Outcome) String() string {
	switch {
	case o.Reset != nil:
		return fmt.Sprintf("%s reset %v after %q", o.Status, *o.Reset, o.Body)
	case o.GoAway != nil:
		return fmt.Sprintf("%s goaway %v after %q", o.Status, *o.GoAway, o.Body)
	case o.Closed:
		return fmt.Sprintf("%s closed after %q", o.Status, o.Body)
	}
	return o.Status
}

// Refused reports whether the request was rejected, either with a 4xx response or, before any response, with
// an HTTP/2 error or a closed connection.
func (o Outcome) Refused() bool {
	return strings.HasPrefix(o.Status, "4") || o.Status == "" && (o.Reset != nil || o.GoAway != nil || o.Closed)
}

// Await reads frames until the stream is ended or reset, or the connection is closed.
func (c *Framed) Await(stream uint32) (o Outcome) {
	for !o.Ended && o.Reset == nil && !o.Closed {
		f, err := c.ReadFrame()
		if err != nil {
			o.Closed = true
			break
		}
		if g, ok := f.(*http2.GoAwayFrame); ok && g.ErrCode != http2.ErrCodeNo {
			code := g.ErrCode
			o.GoAway = &code
		} else if ok {
			o.Leaving = true
		}
		if f.Header().StreamID == stream {
			o.take(f)
		}
	}
	return o
}

func (o *Outcome) take(f http2.Frame) {
	switch f := f.(type) {
	case *http2.MetaHeadersFrame:
		o.takeFields(f)
	case *http2.DataFrame:
		o.Body += string(f.Data())
		o.Ended = f.StreamEnded()
	case *http2.RSTStreamFrame:
		code := f.ErrCode
		o.Reset = &code
	}
}

func (o *Outcome) takeFields(f *http2.MetaHeadersFrame) {
	fields := make(map[string][]string)
	for _, field := range f.RegularFields() {
		fields[field.Name] = append(fields[field.Name], field.Value)
	}
	o.Ended = f.StreamEnded()
	switch status := f.PseudoValue("status"); {
	case status == "":
		o.Trailer = fields
	case status[0] == '1':
		o.Interim = append(o.Interim, status)
	default:
		o.Status, o.Header = status, fields
	}
}

// Next skips frames until one of this type arrives on the stream.
func (c *Framed) Next(kind http2.FrameType, stream uint32) http2.Frame {
	c.t.Helper()
	for {
		f, err := c.ReadFrame()
		if err != nil {
			c.t.Fatalf("no %v frame: %v", kind, err)
		}
		if f.Header().Type == kind && f.Header().StreamID == stream {
			return f
		}
	}
}

// Served checks that a request on a new connection gets a 200 response.
func Served(t testing.TB, p *Proxy) {
	t.Helper()
	c := ConnectFrames(t, p)
	defer c.Conn.Close()
	c.Open(1, true, Ordinary("GET", "/served")...)
	if o := c.Await(1); o.Status != "200" {
		t.Fatalf("request on a new connection: %v", o)
	}
}

// OpenLong sends a bodyless request, using CONTINUATION frames as needed.
func (c *Framed) OpenLong(stream uint32, pairs ...string) {
	block := c.Fields(pairs...)
	part := block[:min(len(block), MaxFrame)]
	// Writes fail if the proxy has already closed the connection.
	c.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, BlockFragment: part, EndStream: true, EndHeaders: len(part) == len(block)})
	for block = block[len(part):]; len(block) > 0; block = block[len(part):] {
		part = block[:min(len(block), MaxFrame)]
		c.WriteContinuation(stream, len(part) == len(block), part)
	}
}

// Resets reads frames until n streams are reset, acknowledging any PING frames.
func (c *Framed) Resets(n int) {
	c.t.Helper()
	for n > 0 {
		f, err := c.ReadFrame()
		if err != nil {
			c.t.Fatalf("%d streams were not reset: %v", n, err)
		}
		switch f := f.(type) {
		case *http2.PingFrame:
			c.Sent(c.WritePing(true, f.Data))
		case *http2.RSTStreamFrame:
			n--
		}
	}
}
