package http3conn_test

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// Invalid requests get a stream error or a 4xx response. The backend must not receive them, and other
// requests continue.
func TestHTTP3InvalidRequests(t *testing.T) {
	// The head of a request may be forwarded before its invalid end arrives, so only complete requests count.
	var complete atomic.Int64
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		for in := bufio.NewReader(c); ; {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			if _, err := io.Copy(io.Discard, r.Body); err != nil {
				return
			}
			complete.Add(1)
			io.WriteString(c, EmptyAnswer)
		}
	})
	c := start(t, RootSite(b.Port())).connect(t)
	post := func(more ...string) []byte { return ordinary("POST", "/", more...) }
	for name, r := range map[string]struct {
		frames [][]byte
		want   string // the status or the error
	}{
		"no frames":                   {nil, "stream 0x10d"},
		"a request in a value":        {[][]byte{ordinary("GET", "/", "x-a", "1\r\n\r\nGET /smuggled HTTP/1.1\r\n")}, "stream 0x10e"},
		"a space in the path":         {[][]byte{ordinary("GET", "/ HTTP/1.1")}, "400"},
		"transfer-encoding":           {[][]byte{post("transfer-encoding", "chunked"), frame(0, "0\r\n\r\n")}, "stream 0x10e"},
		"more data than declared":     {[][]byte{post("content-length", "3"), frame(0, "abcGET / HTTP/1.1\r\n\r\n")}, "stream 0x10e"},
		"less data than declared":     {[][]byte{post("content-length", "9"), frame(0, "abc")}, "400"},
		"no data, but a length":       {[][]byte{post("content-length", "9")}, "400"},
		"a pseudo-header in trailers": {[][]byte{post(), frame(0, "abc"), headers(":path", "/b")}, "stream 0x10e"},
		"host in trailers":            {[][]byte{post(), frame(0, "abc"), headers("host", "other")}, "stream 0x10e"},
		"a header section too long":   {[][]byte{ordinary("GET", "/", "x-a", strings.Repeat("~", 70<<10))}, "431"},
		"CONNECT":                     {[][]byte{headers(":method", "CONNECT", ":authority", "x:1")}, "501"},
		"an unknown protocol": {
			[][]byte{headers(":method", "CONNECT", ":protocol", "connect-udp", ":scheme", "https", ":authority", "x", ":path", "/")},
			"501",
		},
	} {
		o := c.send(r.frames...)
		late := strings.HasSuffix(name, "in trailers") && o.fields[":status"] == "400" // the trailers arrived after the head was forwarded
		if got := strings.Join(o.statuses, " ") + o.err; got != r.want && !late {
			t.Errorf("%s: %v, want %s", name, o, r.want)
		}
	}
	if o := c.send(frame(0x21, "unknown"), ordinary("GET", "/served"), frame(0x40, "")); o.fields[":status"] != "200" {
		t.Errorf("a request with frames of unknown types: %v", o)
	}
	if n := complete.Load(); n != 1 {
		t.Errorf("%d complete requests reached the backend, want 1", n)
	}
}

// Protocol violations close the connection with an error code (RFC 9114 section 8.1, RFC 9204 section 6).
func TestHTTP3ConnectionErrors(t *testing.T) {
	f := start(t, RootSite(Mirror(t).Port()))
	request := func(frames ...[]byte) func(*raw) {
		return func(c *raw) { c.send(frames...) }
	}
	uni := func(b ...[]byte) func(*raw) {
		return func(c *raw) { c.uni(bytes.Join(b, nil)...) }
	}
	control, settings := []byte{0}, frame(4, "")
	get := ordinary("GET", "/")
	for name, r := range map[string]struct {
		do   func(*raw)
		want string
	}{
		"DATA before HEADERS":               {request(frame(0, "x"), get), "0x105"},
		"SETTINGS on a request stream":      {request(settings), "0x105"},
		"PUSH_PROMISE of a client":          {request(get, frame(5, "x")), "0x105"},
		"a frame of HTTP/2":                 {request(frame(8, "x")), "0x105"},
		"DATA after trailers":               {request(ordinary("POST", "/"), headers("x-t", "1"), frame(0, "x")), "0x105"},
		"a partial frame":                   {request(get[:len(get)-1]), "0x106"},
		"a partial frame header":            {request(get, []byte{0}), "0x106"},
		"an empty header section":           {request(frame(1, "")), "0x200"},
		"a reference to a dynamic table":    {request(frame(1, "\x02\x00\x80")), "0x200"},
		"a control stream without SETTINGS": {uni(control, frame(7, "\x00")), "0x10a"},
		"a second SETTINGS frame":           {uni(control, settings, settings), "0x105"},
		"a repeated setting":                {uni(control, frame(4, "\x06\x10\x06\x10")), "0x109"},
		"a setting of HTTP/2":               {uni(control, frame(4, "\x03\x10")), "0x109"},
		"a partial setting":                 {uni(control, frame(4, "\x06")), "0x106"},
		"DATA on the control stream":        {uni(control, settings, frame(0, "x")), "0x105"},
		"a push ID that decreases":          {uni(control, settings, frame(0xd, "\x05"), frame(0xd, "\x04")), "0x108"},
		"CANCEL_PUSH without a push":        {uni(control, settings, frame(3, "\x00")), "0x108"},
		"a push stream":                     {uni([]byte{1, 0}), "0x103"},
		"an entry for a dynamic table":      {uni([]byte{2, 0x41, 'a', 1, 'b'}), "0x201"},
		"an acknowledged section":           {uni([]byte{3, 0x80}), "0x202"},
		"two control streams": {func(c *raw) {
			c.uni(0, 4, 0)
			c.uni(0, 4, 0)
		}, "0x103"},
		"the end of the control stream":     {func(c *raw) { c.uni(0, 4, 0).Close() }, "0x104"},
		"too many frames without a request": {uni(control, settings, bytes.Repeat(frame(0x21, ""), 20_002)), "0x107"},
	} {
		c := f.connect(t)
		r.do(c)
		<-c.Context().Done()
		if _, err := c.OpenStream(); codeIn(err) != "connection "+r.want {
			t.Errorf("%s: %s, want %s", name, codeIn(err), r.want)
		}
	}
}

// An aborted request's headers must not leak into the next request, which reuses the buffers.
func TestHTTP3PartialHeadersAreDiscarded(t *testing.T) {
	f := start(t, RootSite(Mirror(t).Port()))
	get := ordinary("GET", "/", "x-a", "1")
	for range 5 {
		f.connect(t).send(get[:len(get)-4])
		if o := f.connect(t).send(ordinary("GET", "/")); o.fields[":status"] != "200" {
			t.Fatal(o)
		}
	}
}
