package proxy_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// secureBackend serves requests over TLS. It supports HTTP/1.1, and HTTP/2 if over2 is set. It counts connections.
func secureBackend(t *testing.T, over2 bool, handle http.HandlerFunc) (Site, *atomic.Int64) {
	t.Helper()
	conns := new(atomic.Int64)
	s := httptest.NewUnstartedServer(handle)
	s.EnableHTTP2 = over2
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateNew {
			conns.Add(1)
		}
	}
	s.StartTLS()
	t.Cleanup(s.Close)
	site := RootSite(PortOf(s))
	site.Backends[0].TLS = &resourcev1.BackendTls{InsecureSkipVerify: true}
	return site, conns
}

func TestBackendSelectsHTTPVersion(t *testing.T) {
	handle := func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "" {
			w.Header().Set("Connection", "Upgrade")
			w.Header().Set("Upgrade", "echo")
			w.WriteHeader(http.StatusSwitchingProtocols)
			return
		}
		io.WriteString(w, r.Proto)
	}
	for over2, want := range map[bool]string{true: "HTTP/2.0", false: "HTTP/1.1"} {
		site, conns := secureBackend(t, over2, handle)
		p := Start(t, site)
		w := Connect(t, p)
		for range 5 {
			w.Send(RawGet("/"))
			w.Want("GET", 200, want)
		}
		if n := conns.Load(); n != 1 {
			t.Errorf("%s: %d connections, want 1", want, n)
		}
		w.Send("GET / HTTP/1.1\r\nHost: x\r\nAuthorization: NTLM abc\r\n\r\n")
		w.Want("GET", 200, "HTTP/1.1")
		w.Send("GET / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
		w.Head("HTTP/1.1 101 ")
	}
}

// requireHTTP1 starts a backend that refuses all requests over HTTP/2, and counts them.
func requireHTTP1(t *testing.T) (Site, *atomic.Int64) {
	t.Helper()
	secured, _ := Secure(t)
	secured.NextProtos = []string{"h2", "http/1.1"}
	refused := new(atomic.Int64)
	backend := nodetest.NewRawBackend(t, func(c net.Conn) {
		conn := tls.Server(c, secured)
		if conn.Handshake() != nil {
			return
		}
		if conn.ConnectionState().NegotiatedProtocol != "h2" {
			w := NewWire(t, conn)
			for {
				r, body, ok := w.Request()
				if !ok {
					return
				}
				io.WriteString(w, Sized(r.Proto+" "+body))
			}
		}
		io.ReadFull(conn, make([]byte, len(http2.ClientPreface)))
		f := http2.NewFramer(conn, conn)
		f.WriteSettings()
		for {
			frame, err := f.ReadFrame()
			if err != nil {
				return
			}
			if frame.Header().Type == http2.FrameHeaders {
				refused.Add(1)
				f.WriteRSTStream(frame.Header().StreamID, http2.ErrCodeHTTP11Required)
			}
		}
	})
	site := RootSite(backend.Port())
	site.Backends[0].TLS = &resourcev1.BackendTls{InsecureSkipVerify: true}
	return site, refused
}

func TestBackendRequiresHTTP1(t *testing.T) {
	site, refused := requireHTTP1(t)
	p := Start(t, site)
	w := Connect(t, p)
	for i := range int64(2) {
		w.Send("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello")
		w.Want("POST", 200, "HTTP/1.1 hello")
		if n := refused.Load(); n != i+1 {
			t.Errorf("%d requests over HTTP/2, want %d", n, i+1)
		}
	}
	if n := Metric(t, p, "pyserve_retries_total", "route", "/"); n != 0 {
		t.Errorf("%v retries: the change of the version is none", n)
	}
}

// The backend's refusal is final, since gRPC cannot fall back to HTTP/1.1.
func TestBrowserCallStaysOnHTTP2(t *testing.T) {
	site, refused := requireHTTP1(t)
	site.Route.GrpcWeb = true
	w := Connect(t, Start(t, site))
	w.Send("POST /a.B/C HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc-web\r\n" +
		"Grpc-Timeout: 10S\r\nContent-Length: 5\r\n\r\n\x00\x00\x00\x00\x00")
	r, body, err := w.ReadResponse("POST")
	if err != nil || !strings.Contains(body, "grpc-status: 14") || refused.Load() > 3 { // one retry, and a replaced connection
		t.Errorf("%v %q %v after %d requests, want UNAVAILABLE after 3", r, body, err, refused.Load())
	}
}

// The requests use two different TLS server names.
func TestStreamsAreSeparatedByServerName(t *testing.T) {
	site, conns := secureBackend(t, true, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Proto, " ", r.TLS.ServerName)
	})
	site.Route.PreserveHost = true
	p := Start(t, site)
	w := Connect(t, p)
	for range 2 {
		for _, name := range []string{"a.example", "b.example"} {
			w.Send(strings.Replace(RawGet("/"), "Host: x", "Host: "+name, 1))
			w.Want("GET", 200, "HTTP/2.0 "+name)
		}
	}
	if n := conns.Load(); n != 2 {
		t.Errorf("%d connections, want 2", n)
	}
}
