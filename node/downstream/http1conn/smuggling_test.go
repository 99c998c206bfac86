package http1conn_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// Request smuggling that involves several messages, or a valid message that must be changed before it is
// forwarded. Single invalid messages are tested in broken_test.go, in http2_smuggling_test.go and, rule by
// rule and split at each byte, in package http1.

const smuggledRequest = "GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"

// lengthBlind starts a backend that ignores the framing of request bodies. It responds to every line that
// looks like a request line, with "response to" and the target. It holds back the response to /first until it
// has the response to the request in the body. Sent later, the second response would look like the response
// to the next request.
func lengthBlind(t testing.TB) *nodetest.RawBackend {
	t.Helper()
	return nodetest.NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		answers := ""
		for {
			text, err := in.ReadString('\n')
			if err != nil {
				return
			}
			words := strings.Fields(text)
			if len(words) != 3 || words[2] != "HTTP/1.1" {
				continue
			}
			if answers += Sized("response to " + words[1]); words[1] != "/first" {
				io.WriteString(c, answers)
				answers = ""
			}
		}
	})
}

// CL.0 and similar attacks: the second response, to the request in the body, must not reach another client.
func TestResponseToSmuggledRequestReachesNoOtherClient(t *testing.T) {
	sizedBody := fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(smuggledRequest), smuggledRequest)
	for name, request := range map[string]string{
		"9112-6.3 CL.0":        "POST /first HTTP/1.1\r\nHost: x\r\n" + sizedBody,
		"9112-6.3 CL.0 of GET": "GET /first HTTP/1.1\r\nHost: x\r\n" + sizedBody,
		"9112-6.3 TE.0":        fmt.Sprintf("POST /first HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(smuggledRequest), smuggledRequest),
		"9110-10.1.1 Expect.0": "POST /first HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n" + sizedBody,
		"9110-7.8 Upgrade.0":   "POST /first HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n" + sizedBody,
	} {
		t.Run(name, func(t *testing.T) {
			p := Start(t, RootSite(lengthBlind(t).Port()))
			for range 5 {
				attacker, victim := Connect(t, p), Connect(t, p)
				attacker.Send(request)
				attacker.Want("POST", 200, "response to /first")
				for range 3 {
					victim.Send(RawGet("/victim"))
					victim.Want("GET", 200, "response to /victim")
				}
			}
		})
	}
	t.Run("9113-8.1 CL.0 over HTTP/2", func(t *testing.T) {
		p := Start(t, RootSite(lengthBlind(t).Port()))
		for range 5 {
			attacker, victim := ConnectFrames(t, p), Connect(t, p)
			attacker.Open(1, false, Ordinary("POST", "/first", "content-length", fmt.Sprint(len(smuggledRequest)))...)
			attacker.Sent(attacker.WriteData(1, true, []byte(smuggledRequest)))
			if o := attacker.Await(1); o.Body != "response to /first" {
				t.Errorf("the attacker received %v", o)
			}
			for range 3 {
				victim.Send(RawGet("/victim"))
				victim.Want("GET", 200, "response to /victim")
			}
		}
	})
}

// 0.CL: the backend responds early and then waits for the body. The next request must not be forwarded as that body.
// Bytes within the declared length may still reach the backend as body, because the upload continues until the response
// has been sent.
func TestNextRequestDoesNotCompleteUnfinishedBody(t *testing.T) {
	for name, head := range map[string]string{
		"9112-6.3 0.CL":        "POST /first HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n",
		"9112-6.3 0.TE":        "POST /first HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n",
		"9110-10.1.1 expected": "POST /first HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			early := func(w *Wire) {
				nodetest.ReadHead(w.In)
				io.WriteString(w, Sized("early"))
				if rest, _ := io.ReadAll(w.In); strings.Contains(string(rest), "HTTP/1.1") {
					t.Errorf("the backend received %q as the body", rest)
				}
			}
			b, _ := Scripted(t, early, Serve(Sized("next")))
			p := Start(t, RootSite(b.Port()))
			w, other := Connect(t, p), Connect(t, p)
			w.Send(head)
			if res := w.Want("POST", 200, "early"); !res.Close {
				t.Error("the connection stays open although the body is incomplete")
			}
			w.Ended() // otherwise the declared bytes could still arrive in time
			io.WriteString(w, smuggledRequest)
			other.Send(RawGet("/victim"))
			other.Want("GET", 200, "next")
		})
	}
}

// Ambiguous chunk framing, published from 2023 to 2025. A parser that accepts a lone LF or CR, or any two
// bytes, as a line end finds a different end of the body (RFC 9112 sections 2.2, 7.1 and 7.1.1;
// CVE-2025-22871 and similar).
func TestAmbiguousChunkFramingIsRejected(t *testing.T) {
	behind := "0\r\n\r\n" + smuggledRequest
	padded := map[string]bool{"2 \r\nxx\r\n" + behind: true, "2\t\r\nxx\r\n" + behind: true} // accepted from backends, see package http1
	for name, body := range map[string]string{
		"9112-7.1.1 TERM.EXT LF in an extension":       "2;\nxx\r\n10\r\n" + behind,
		"9112-7.1.1 EXT.TERM LF ends an extension":     "2;a\nxx\r\n" + behind,
		"9112-7.1.1 LF in the value of an extension":   "2;a=b\nxx\r\n" + behind,
		"9112-7.1.1 LF in a quoted value":              "2;a=\"\n\"\r\nxx\r\n" + behind,
		"9112-7.1.1 CR in an extension":                "2;a\rxx\r\n" + behind,
		"9112-7.1.1 CR CR LF":                          "2;a\r\r\nxx\r\n" + behind,
		"CVE-2025-22871 LF ends the size":              "2\nxx\r\n" + behind,
		"9112-7.1 CR ends the size":                    "2\rxx\r\n" + behind,
		"9112-7.1 TERM.SPILL LF ends the data":         "2\r\nxx\n" + behind,
		"9112-7.1 SPILL.TERM bytes after the data":     "2\r\nxxyy" + behind,
		"9112-7.1 ONE.TWO one byte after the data":     "2\r\nxx\r" + behind,
		"9112-7.1 TWO.ONE line end within the data":    "3\r\nxx\r\n" + behind,
		"9112-7.1 ZERO.TWO no line end after the data": "2\r\nxx" + behind,
		"9112-7.1 TWO.ZERO extra line end":             "2\r\nxx\r\n\r\n" + behind,
		"9112-7.1 space after the size":                "2 \r\nxx\r\n" + behind,
		"9112-7.1 tab after the size":                  "2\t\r\nxx\r\n" + behind,
		"9112-7.1 letter after the size":               "2x\r\nxx\r\n" + behind,
		"9112-7.1 space before the size":               " 2\r\nxx\r\n" + behind,
		"9112-7.1 plus":                                "+2\r\nxx\r\n" + behind,
		"9112-7.1 minus":                               "-2\r\nxx\r\n" + behind,
		"9112-7.1 0x":                                  "0x2\r\nxx\r\n" + behind,
		"9112-7.1 underscore":                          "0_2\r\nxx\r\n" + behind,
		"9112-7.1 size of 2^64+2":                      "10000000000000002\r\nxx\r\n" + behind,
		"9112-7.1 size of 2^63":                        "8000000000000000\r\nxx\r\n" + behind,
		"9112-7.1 size of many zeros":                  strings.Repeat("0", 17) + "2\r\nxx\r\n" + behind,
		"9112-7.1 no size":                             "\r\nxx\r\n" + behind,
		"9112-7.1.2 LF ends the last chunk":            "2\r\nxx\r\n0\n\r\n" + smuggledRequest,
		"9112-7.1.2 LF ends the body":                  "2\r\nxx\r\n0\r\n\n" + smuggledRequest,
		"9112-7.1.2 CR ends the body":                  "2\r\nxx\r\n0\r\n\r" + smuggledRequest,
		"9112-7.1.2 request instead of a trailer":      "2\r\nxx\r\n0\r\n" + smuggledRequest,
		"9112-7.1.2 folded trailer":                    "2\r\nxx\r\n0\r\nX: a\r\n b\r\n\r\n" + smuggledRequest,
		"9110-6.5.1 Content-Length in the trailers":    "2\r\nxx\r\n0\r\nContent-Length: 5\r\n\r\n" + smuggledRequest,
	} {
		for version, witness := range Witnesses(t) {
			t.Run(name+", to a backend with "+version, func(t *testing.T) {
				p := Start(t, witness.Site())
				w := Connect(t, p)
				w.Send("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + body)
				if res, _, err := w.ReadResponse("POST"); err != nil || res.StatusCode != 400 || !res.Close {
					t.Errorf("%v %v", res, err)
				}
				w.Ended()
				for _, r := range witness.Reached(t, p) {
					t.Errorf("the backend received %s %s", r.Method, r.URL)
				}
			})
		}
		t.Run(name+", in a response", func(t *testing.T) {
			answer := "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + strings.ReplaceAll(body, smuggledRequest, Sized("smuggled"))
			b, conns := Scripted(t, func(w *Wire) {
				w.Request()
				io.WriteString(w, answer)
				w.Request()
			}, Serve(Sized("next")))
			p := Start(t, RootSite(b.Port()))
			w, other := Connect(t, p), Connect(t, p)
			w.Send(RawGet("/"))
			switch res, got, err := w.ReadResponse("GET"); {
			case padded[body]:
				if err != nil || res.StatusCode != 200 || got != "xx" {
					t.Errorf("%v %q %v", res, got, err)
				}
			case err == nil && res.StatusCode != 502:
				t.Errorf("the invalid response looks complete: %q", got)
			}
			other.Send(RawGet("/"))
			other.Want("GET", 200, "next")
			if n := conns(); n != 2 {
				t.Errorf("%d connections, want 2", n)
			}
		})
	}
}

// RFC 9110 section 7.6.1: Connection options remove the client's headers, but not those set by the proxy.
func TestConnectionOptionsDoNotRemoveProxyHeaders(t *testing.T) {
	w := NewWitness(t)
	p := Start(t, RootSite(w.Port()))
	for name, head := range map[string]string{
		"forwarded fields":      "Connection: X-Forwarded-For, X-Forwarded-Proto, X-Forwarded-Host, X-Real-IP, X-Request-ID, Via",
		"framing":               "Connection: Content-Length, Transfer-Encoding, Host",
		"two Connection fields": "Connection: X-Forwarded-For\r\nconnection: content-length",
		"Trailer":               "Connection: Trailer, TE",
	} {
		for _, framing := range []string{"Content-Length: 3\r\n\r\nabc", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"} {
			c := Connect(t, p)
			c.Send("POST / HTTP/1.1\r\nHost: x\r\nX-Forwarded-For: 6.6.6.6\r\n" + head + "\r\n" + framing + smuggledRequest)
			c.Want("POST", 200, "")
			c.Want("GET", 200, "")
			got, next := <-w.Complete, <-w.Complete
			for field, want := range map[string]string{
				"X-Forwarded-For": "127.0.0.1", "X-Forwarded-Proto": "http", "X-Forwarded-Host": "x", "X-Real-Ip": "127.0.0.1", "Via": "1.1 pyserve",
			} {
				if !slices.Equal(got.Header[field], []string{want}) {
					t.Errorf("%s: %s is %q", name, field, got.Header[field])
				}
			}
			if got.Host != "127.0.0.1:"+Itoa(w.Port()) || got.ContentLength != 3 && got.TransferEncoding == nil || next.URL.Path != "/smuggled" {
				t.Errorf("%s: %v, then %s", name, got, next.URL)
			}
		}
	}
}

// Some backends treat "_" in header names as "-" (RFC 3875 section 4.1.18).
func TestFramingHeadersWithUnderscoresAreNotForwarded(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	p := Start(t, RootSite(b.Port()))
	p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent_Length: 5\r\nTransfer_Encoding: chunked\r\nTransfer-encoding_: chunked\r\n\r\n")
	head := b.Head(t)
	for _, name := range []string{"Content_Length", "Transfer_Encoding", "Content-Length", "Transfer-Encoding"} {
		if got := Fields(head, name); got != nil {
			t.Errorf("%s was forwarded: %q", name, got)
		}
	}
}

// Leading zeros are removed, because other parsers may read them differently (RFC 9110 section 8.6).
func TestContentLengthIsNormalized(t *testing.T) {
	for _, sent := range []string{"3", "03", strings.Repeat("0", 100) + "3"} {
		received := make(chan string, 1)
		b, _ := Scripted(t, func(w *Wire) {
			head, _ := nodetest.ReadHead(w.In)
			w.ReadString(3)
			received <- head
			io.WriteString(w, "HTTP/1.1 200 OK\r\nContent-Length: "+sent+"\r\n\r\ndef")
			w.Request()
		})
		p := Start(t, RootSite(b.Port()))
		w := Connect(t, p)
		w.Send("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: " + sent + "\r\n\r\nabc")
		head := w.Head("HTTP/1.1 200 ")
		if got := w.ReadString(3); got != "def" {
			t.Errorf("%q", got)
		}
		for who, head := range map[string]string{"backend": <-received, "client": head} {
			if got := Fields(head, "Content-Length"); !slices.Equal(got, []string{"3"}) {
				t.Errorf("%q: the %s received %q", sent, who, got)
			}
		}
	}
}

// Paths that a backend may normalize further than RFC 3986 section 6.2.2. The proxy must forward the path that it
// matched.
func TestMatchedPathIsForwarded(t *testing.T) {
	public, secret := nodetest.NewRecorder(t, EmptyAnswer), nodetest.NewRecorder(t, EmptyAnswer)
	open, closed := To("/", public.Port()), To("/admin", secret.Port())
	open.Route.StripPath, closed.Route.StripPath = false, false
	p := Start(t, open, closed)
	for _, c := range []struct {
		name, sent string
		to         *nodetest.Recorder // nil if rejected with 400
		want       string
	}{
		{"3986-5.2.4 dots", "/a/../admin", secret, "/admin"},
		{"3986-6.2.2.2 encoded dots", "/a/%2e%2E/admin", secret, "/admin"},
		{"3986-6.2.2.2 encoded letters", "/%61dmin", secret, "/admin"},
		{"3986-6.2.2.2 encoded twice", "/%2561dmin", public, "/%2561dmin"},
		{"3986-6.2.2.2 dots encoded twice", "/a/%252e%252e/admin", public, "/a/%252e%252e/admin"},
		{"3986-2.2 encoded slash", "/a%2f..%2fadmin", public, "/a%2F..%2Fadmin"},
		{"3986-2.2 encoded slash after dots", "/a/..%2Fadmin", public, "/a/..%2Fadmin"},
		{"3986-3.3 empty segments", "//admin", public, "//admin"},
		{"3986-3.3 dots after an empty segment", "/a//../admin", public, "/a/admin"},
		{"3986-3.3 parameters", "/admin;x", secret, "/admin;x"},
		{"3986-3.3 dots with parameters", "/a/..;/admin", public, "/a/..;/admin"},
		{"3986-3.3 backslashes", `/a\..\admin`, public, "/a%5C..%5Cadmin"},
		{"3629-3 overlong dots", "/a/%c0%ae%c0%ae/admin", public, "/a/%C0%AE%C0%AE/admin"},
		{"3629-3 overlong slash", "/a/..%c0%afadmin", public, "/a/..%C0%AFadmin"},
		{"3986-2.1 wide slash", "/a/..\uff0fadmin", public, "/a/..%EF%BC%8Fadmin"},
		{"3986-2.1 NUL", "/admin%00.html", public, "/admin%00.html"},
		{"3986-2.1 encoded line end", "/a%0d%0aX:%20y", public, "/a%0D%0AX:%20y"},
		{"3986-6.2.2.1 case", "/Admin", public, "/Admin"},
		{"3986-3.3 trailing dot", "/admin.", public, "/admin."},
		{"3986-3.4 query", "/a?/../admin", public, "/a?/../admin"},
		{"3986-5.2.4 above the root", "/../admin", nil, ""},
		{"3986-5.2.4 above the root, encoded", "/a/%2e%2e/%2e%2e/admin", nil, ""},
		{"3986-2.1 bad encoding", "/%u0061dmin", nil, ""},
		{"3986-2.1 incomplete encoding", "/admin%2", nil, ""},
		{"9112-3.2 fragment", "/a#/../admin", nil, ""},
		{"9112-3.2.2 absolute-form", "http://y/a/../admin", secret, "/admin"},
	} {
		t.Run(c.name, func(t *testing.T) {
			answer := p.RoundTrip(t, "GET "+c.sent+" HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
			if c.to == nil {
				if !strings.HasPrefix(answer, "HTTP/1.1 400 ") || public.Requests()+secret.Requests() != 0 {
					t.Errorf("want status 400 and no request to a backend, got %q", answer)
				}
				return
			}
			if got := Lines(c.to.Head(t))[0]; got != "GET "+c.want+" HTTP/1.1" {
				t.Errorf("the backend received %q", got)
			}
		})
	}
}

// After a refused upgrade, further bytes from the client are parsed and routed as the next request
// (RFC 9110 section 7.8).
func TestRefusedUpgradeOpensNoTunnel(t *testing.T) {
	refusing := nodetest.NewRecorder(t,
		"HTTP/1.1 426 Upgrade Required\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n")
	p := Start(t, To("/ws", refusing.Port()))
	for _, version := range []string{"13", "777"} {
		w := Connect(t, p)
		w.Send("GET /ws HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: " + version +
			"\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n" + smuggledRequest)
		w.Head("HTTP/1.1 426 ")
		w.Head("HTTP/1.1 404 ")
		refusing.Head(t)
		if n := refusing.Requests(); n != 0 {
			t.Errorf("the backend received %d more requests", n)
		}
	}
}

// RFC 9112 section 11.1: client data that the backend copies into a response header must stay on one line.
func TestResponseSplittingIsPrevented(t *testing.T) {
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			io.WriteString(c, "HTTP/1.1 302 Found\r\nLocation: "+r.URL.RawQuery+"\r\nContent-Length: 0\r\n\r\n")
		}
	})
	p := Start(t, RootSite(b.Port()))
	w := Connect(t, p)
	for sent, want := range map[string]string{
		"/%0d%0aSet-Cookie:%20a=b":                       "/%0d%0aSet-Cookie:%20a=b",
		"http://127.0.0.1:" + Itoa(b.Port()) + "/%0d%0a": "http://x/%0d%0a",
		"/%E5%98%8A%E5%98%8DSet-Cookie:%20a=b":           "/%E5%98%8A%E5%98%8DSet-Cookie:%20a=b",
		"/\u560a\u560dSet-Cookie:a=b":                    "/\u560a\u560dSet-Cookie:a=b", // code points whose low bytes are LF and CR
	} {
		w.Send(RawGet("/?" + sent))
		head := w.Head("HTTP/1.1 302 ")
		if got := Fields(head, "Location"); !slices.Equal(got, []string{want}) || Fields(head, "Set-Cookie") != nil {
			t.Errorf("%q: %q", sent, head)
		}
	}
}
