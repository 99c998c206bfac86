package node

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/node/nodetest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// apiBackend responds in ways that differ between HTTP/1.1 and HTTP/2.
func apiBackend(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Request", fmt.Sprintf("%s %s length=%d te=%q", r.Method, r.URL, r.ContentLength, r.Header.Get("Te")))
	switch r.URL.Path {
	case "/204":
		w.WriteHeader(http.StatusNoContent)
	case "/304":
		w.Header().Set("Etag", `"1"`)
		w.WriteHeader(http.StatusNotModified)
	case "/length":
		w.Header().Set("Content-Length", "5")
		io.WriteString(w, "hello")
	case "/trailers":
		w.Header().Set("Trailer", "X-Sum")
		io.WriteString(w, "hello")
		w.Header().Set("X-Sum", "1")
	case "/hints":
		w.Header().Set("Link", "</a.css>")
		w.WriteHeader(http.StatusEarlyHints)
		io.WriteString(w, "hello")
	case "/short":
		w.Header().Set("Content-Length", "50")
		io.WriteString(w, "hello")
	default:
		body, err := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%q %v %v", body, r.Trailer, err)
	}
}

// startBackend serves HTTP/1.1, and HTTP/2 with prior knowledge.
func startBackend(t *testing.T, handle http.HandlerFunc) (port uint32) {
	t.Helper()
	s := httptest.NewUnstartedServer(handle)
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return uint32(s.Listener.Addr().(*net.TCPAddr).Port)
}

// routeBoth routes /1 to a backend over HTTP/1.1, and /2 over HTTP/2.
func routeBoth(t *testing.T, port uint32) *Node {
	t.Helper()
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	b := nodetest.NewBuild().Route("/1", port).Route("/2", port)
	b.Pools["/2"].Http2 = resourcev1.Http2_HTTP2_TRUE
	apply(t, n, 1, b)
	return n
}

// TestClientsSeeNoDifference compares the responses of the same server over HTTP/1.1 and over HTTP/2.
func TestClientsSeeNoDifference(t *testing.T) {
	n := routeBoth(t, startBackend(t, apiBackend))
	for _, request := range []string{
		"GET /%s/", "GET /%s/204", "GET /%s/304", "GET /%s/length", "HEAD /%s/length",
		"GET /%s/hints", "GET /%s/short", "GET /%s/trailers\r\nTE: trailers\r\nConnection: TE",
		"POST /%s/\r\nContent-Length: 5\r\n\r\nhello", "POST /%s/\r\nContent-Length: 0", "DELETE /%s/204",
		"PUT /%s/\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1;a=b\r\n!\r\n0\r\n\r\n",
		"PUT /%s/\r\nTransfer-Encoding: chunked\r\nTrailer: X-End\r\n\r\n5\r\nhello\r\n0\r\nX-End: 1\r\n\r\n",
		"POST /%s/\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\nhello",
	} {
		get := func(way string) string {
			line, rest, _ := strings.Cut(fmt.Sprintf(request, way), "\r\n")
			if !strings.Contains(rest, "\r\n\r\n") {
				rest = strings.TrimPrefix(rest+"\r\n\r\n", "\r\n")
			}
			response := nodetest.Exchange(t, n.ListenAddress(),
				line+" HTTP/1.1\r\nHost: a\r\nX-Request-ID: 1\r\nConnection: close\r\n"+rest)
			return canonical(t, response, strings.Fields(line)[0])
		}
		if over1, over2 := get("1"), get("2"); over1 != over2 || !strings.Contains(over1, "X-Request:") {
			t.Errorf("%q\nover HTTP/1.1:\n%s\nover HTTP/2:\n%s", request, over1, over2)
		}
	}
}

// canonical strips the date and body framing from a response.
func canonical(t *testing.T, text, method string) string {
	t.Helper()
	var out strings.Builder
	in := bufio.NewReader(strings.NewReader(text))
	for {
		r, err := http.ReadResponse(in, &http.Request{Method: method})
		if err != nil {
			t.Fatalf("%v in %q", err, text)
		}
		body, err := io.ReadAll(r.Body)
		r.Header.Del("Date")
		fmt.Fprintf(&out, "%d %q %v %v\n", r.StatusCode, body, err, r.Trailer)
		r.Header.Write(&out)
		if r.StatusCode >= 200 {
			return out.String()
		}
	}
}

// TestUploadContinuesAfterResponse uses a backend that responds before reading the body.
func TestUploadContinuesAfterResponse(t *testing.T) {
	read := make(chan string, 1)
	n := routeBoth(t, startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		http.NewResponseController(w).EnableFullDuplex()
		w.Header().Set("Content-Length", "2")
		io.WriteString(w, "ok")
		http.NewResponseController(w).Flush()
		body, _ := io.ReadAll(r.Body)
		read <- string(body)
	}))
	for _, way := range []string{"1", "2"} {
		c := nodetest.Dial(t, n.ListenAddress())
		fmt.Fprintf(c, "POST /%s HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nhello", way)
		response, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		if body, err := io.ReadAll(response.Body); err != nil || string(body) != "ok" {
			t.Errorf("%q, %v", body, err)
		}
		io.WriteString(c, "world")
		if body := <-read; body != "helloworld" {
			t.Errorf("over HTTP/%s, the backend got %q", way, body)
		}
		c.Close()
	}
}

// TestUploadContinuesAfterFullResponse uses a backend that completes its response before reading the body.
func TestUploadContinuesAfterFullResponse(t *testing.T) {
	read := make(chan string, 1)
	backend := nodetest.NewRawBackend(t, func(c net.Conn) {
		defer close(read)
		io.ReadFull(c, make([]byte, len(http2.ClientPreface)))
		f := http2.NewFramer(c, c)
		f.WriteSettings()
		for body := ""; ; {
			frame, err := f.ReadFrame()
			if err != nil {
				return
			}
			switch frame := frame.(type) {
			case *http2.HeadersFrame:
				// :status 200
				f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{0x88}, EndHeaders: true, EndStream: true})
			case *http2.RSTStreamFrame:
				return
			case *http2.DataFrame:
				if body += string(frame.Data()); frame.StreamEnded() {
					read <- body
					return
				}
			}
		}
	})
	n := routeBoth(t, backend.Port())
	c := nodetest.Dial(t, n.ListenAddress())
	io.WriteString(c, "POST /2 HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nhello")
	if response, err := http.ReadResponse(bufio.NewReader(c), nil); err != nil || response.StatusCode != 200 {
		t.Fatal(response, err)
	}
	io.WriteString(c, "world")
	if body := <-read; body != "helloworld" {
		t.Errorf("the backend got %q", body)
	}
}

func TestBackendWithoutHTTP2(t *testing.T) {
	s := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(s.Close)
	n := routeBoth(t, uint32(s.Listener.Addr().(*net.TCPAddr).Port))
	response := nodetest.Exchange(t, n.ListenAddress(), "GET /2 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
	if !strings.HasPrefix(response, "HTTP/1.1 502 ") || !strings.Contains(response, "The backend does not speak HTTP/2.") {
		t.Errorf("got %s", response)
	}
}

func TestHeaderLargerThanBackendAccepts(t *testing.T) {
	s := httptest.NewUnstartedServer(http.NotFoundHandler())
	s.Config.MaxHeaderBytes = 1000 // net/http adds some slack
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	n := routeBoth(t, uint32(s.Listener.Addr().(*net.TCPAddr).Port))
	for size, want := range map[int]string{100: "HTTP/1.1 404 ", 10_000: "HTTP/1.1 431 ", 60_000: "HTTP/1.1 431 "} {
		response := nodetest.Exchange(t, n.ListenAddress(),
			"GET /2 HTTP/1.1\r\nHost: a\r\nConnection: close\r\nX: "+strings.Repeat("y", size)+"\r\n\r\n")
		if !strings.HasPrefix(response, want) {
			t.Errorf("%d bytes: %s", size, response)
		}
	}
}

// TestRefusedRequests uses a backend that refuses a request after reading it. If it is known to be
// unprocessed, even a POST is retried once.
func TestRefusedRequests(t *testing.T) {
	reset := func(code http2.ErrCode) func(*http2.Framer) {
		return func(f *http2.Framer) { f.WriteRSTStream(1, code) }
	}
	for name, test := range map[string]struct {
		refuse   func(*http2.Framer)
		requests int
		status   int
	}{
		"REFUSED_STREAM": {reset(http2.ErrCodeRefusedStream), 2, 204},
		"GOAWAY":         {func(f *http2.Framer) { f.WriteGoAway(0, http2.ErrCodeNo, nil) }, 2, 204},
		"GOAWAY too late": {func(f *http2.Framer) {
			f.WriteGoAway(1, http2.ErrCodeNo, nil)
			f.WriteRSTStream(1, http2.ErrCodeCancel)
		}, 1, 502},
		"perhaps processed": {reset(http2.ErrCodeInternal), 1, 502},
	} {
		for _, late := range []bool{false, true} { // whether the body comes after the head
			t.Run(fmt.Sprint(name, late), func(t *testing.T) {
				s := refusing{refuse: test.refuse, bodies: make(chan string, 10), heads: make(chan struct{}, 10)}
				n := routeBoth(t, nodetest.NewRawBackend(t, s.serve).Port())
				c := nodetest.Dial(t, n.ListenAddress())
				const head = "POST /2 HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\n"
				if late {
					io.WriteString(c, head)
					<-s.heads
					io.WriteString(c, "hello")
				} else {
					io.WriteString(c, head+"hello")
				}
				response, err := http.ReadResponse(bufio.NewReader(c), nil)
				if err != nil {
					t.Fatal(err)
				}
				if response.StatusCode != test.status || len(s.bodies) != test.requests {
					t.Errorf("got %s after %d requests, want %d after %d", response.Status, len(s.bodies), test.status, test.requests)
				}
				for len(s.bodies) > 0 {
					if body := <-s.bodies; body != "hello" {
						t.Errorf("the backend got %q", body)
					}
				}
			})
		}
	}
}

// TestRefusedRequestWithOpenBody uses a client that sends the rest of its body only after a response, as
// in a gRPC stream.
func TestRefusedRequestWithOpenBody(t *testing.T) {
	backend := nodetest.NewRawBackend(t, func(c net.Conn) {
		io.ReadFull(c, make([]byte, len(http2.ClientPreface)))
		f := http2.NewFramer(c, c)
		f.WriteSettings()
		for {
			frame, err := f.ReadFrame()
			if err != nil {
				return
			}
			switch id := frame.Header().StreamID; frame := frame.(type) {
			case *http2.HeadersFrame:
				if id == 1 {
					f.WriteRSTStream(id, http2.ErrCodeRefusedStream)
				} else {
					f.WriteHeaders(http2.HeadersFrameParam{StreamID: id, BlockFragment: []byte{0x88}, EndHeaders: true}) // :status 200
				}
			case *http2.DataFrame:
				if id > 1 {
					f.WriteData(id, frame.StreamEnded(), frame.Data())
				}
			}
		}
	})
	n := routeBoth(t, backend.Port())
	c := nodetest.Dial(t, n.ListenAddress())
	io.WriteString(c, "POST /2 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil || response.StatusCode != 200 {
		t.Fatal(response, err)
	}
	first := make([]byte, 5)
	if _, err := io.ReadFull(response.Body, first); err != nil || string(first) != "hello" {
		t.Errorf("%q, %v", first, err)
	}
	io.WriteString(c, "5\r\nworld\r\n0\r\n\r\n")
	if rest, err := io.ReadAll(response.Body); err != nil || string(rest) != "world" {
		t.Errorf("%q, %v", rest, err)
	}
}

// refusing serves HTTP/2, and refuses the first request.
type refusing struct {
	refuse func(*http2.Framer)
	once   sync.Once
	heads  chan struct{}
	bodies chan string
}

func (s *refusing) serve(c net.Conn) {
	if _, err := io.ReadFull(c, make([]byte, len(http2.ClientPreface))); err != nil {
		return
	}
	f := http2.NewFramer(c, c)
	f.WriteSettings()
	for body := ""; ; {
		frame, err := f.ReadFrame()
		if err != nil {
			return
		}
		if frame.Header().Type == http2.FrameHeaders {
			s.heads <- struct{}{}
		}
		data, ok := frame.(*http2.DataFrame)
		if !ok {
			continue
		}
		if body += string(data.Data()); !data.StreamEnded() {
			continue
		}
		s.bodies <- body
		body = ""
		refused := false
		s.once.Do(func() { refused = true; s.refuse(f) })
		if !refused {
			// :status 204
			f.WriteHeaders(http2.HeadersFrameParam{StreamID: data.StreamID, BlockFragment: []byte{0x89}, EndHeaders: true, EndStream: true})
		}
	}
}
