package health

import (
	"bufio"
	"context"
	"crypto/sha1"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func webSocketCheck(path string) *resourcev1.HealthCheck {
	return &resourcev1.HealthCheck{
		Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_WEBSOCKET, Path: path, Timeout: durationpb.New(5 * time.Second),
	}
}

// echoServer is a WebSocket server that reports how the client closed.
func echoServer(closes chan<- error) http.Handler {
	var upgrader websocket.Upgrader
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/chat room" {
			http.Error(w, "not here", http.StatusTeapot)
			return
		}
		c, err := upgrader.Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer c.Close()
		for i := range 100 {
			c.WriteMessage(websocket.TextMessage, fmt.Append(nil, "news ", i))
		}
		for err == nil {
			_, _, err = c.ReadMessage()
		}
		closes <- err
	})
}

func TestWebSocketProbePingsAndClosesCleanly(t *testing.T) {
	closes := make(chan error, 1)
	s := httptest.NewServer(echoServer(closes))
	defer s.Close()
	if got := try(t, s.Listener.Addr().String(), webSocketCheck("/chat%20room?probe=1"), nil); got != "" {
		t.Fatalf("%q", got)
	}
	var closed *websocket.CloseError
	if err := <-closes; !errors.As(err, &closed) || closed.Code != websocket.CloseNormalClosure {
		t.Errorf("the backend saw %v, want a close with 1000", err)
	}
}

func TestWebSocketProbeSendsTheConfiguredRequest(t *testing.T) {
	got := make(chan *http.Request, 1)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { got <- r; w.WriteHeader(403) }))
	defer s.Close()
	address := s.Listener.Addr().String()
	if reason := try(t, address, webSocketCheck(""),
		nil); reason != "status 403, expected 101"+hostHint(address) {
		t.Error(reason)
	}
	r := <-got
	if r.RequestURI != "/" || r.Host != address || r.UserAgent() != userAgent ||
		!websocket.IsWebSocketUpgrade(r) || r.Header.Get("Origin") != "" {
		t.Errorf("the backend saw %s, Host %s, %v", r.RequestURI, r.Host, r.Header)
	}
}

func TestWebSocketProbeOverTLS(t *testing.T) {
	authority := certtest.New(t)
	closes := make(chan error, 1)
	s := httptest.NewUnstartedServer(echoServer(closes))
	s.TLS = &tls.Config{Certificates: []tls.Certificate{authority.Issue(t, "127.0.0.1").TLS}}
	s.StartTLS()
	defer s.Close()
	address := s.Listener.Addr().String()
	if got := try(t, address, webSocketCheck("/chat%20room"), &resourcev1.BackendTls{CaPem: authority.PEM}); got != "" {
		t.Fatalf("%q", got)
	}
	<-closes
	stranger := &resourcev1.BackendTls{CaPem: certtest.New(t).PEM}
	if got := try(t, address, webSocketCheck("/chat%20room"), stranger); got != "certificate signed by unknown authority" {
		t.Errorf("%q", got)
	}
}

// upgrades completes the handshake manually and hands off the connection.
func upgrades(then func(c net.Conn, in *bufio.Reader)) func(net.Conn) {
	return func(c net.Conn) {
		in := bufio.NewReader(c)
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		sum := sha1.Sum([]byte(r.Header.Get("Sec-Websocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
		fmt.Fprintf(c, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n",
			base64.StdEncoding.EncodeToString(sum[:]))
		then(c, in)
	}
}

// frames writes bytes and reads until the client closes.
func frames(bytes string) func(net.Conn, *bufio.Reader) {
	return func(c net.Conn, in *bufio.Reader) { io.WriteString(c, bytes); io.Copy(io.Discard, in) }
}

func TestWebSocketProbeOfUnusualBackends(t *testing.T) {
	const pong = "\x8a\x07" + pingData
	notFound := listen(t, responds("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"))
	cases := map[string]struct{ address, want string }{
		"no server":    {porttest.Closed(t).String(), "connection refused"},
		"no WebSocket": {notFound, "status 404, expected 101" + hostHint(notFound)},
		"redirect": {
			listen(t, responds("HTTP/1.1 302 Found\r\nLocation: /\r\nContent-Length: 0\r\n\r\n")),
			"status 302, expected 101",
		},
		"another upgrade": {
			listen(t, responds("HTTP/1.1 101 Switching Protocols\r\nUpgrade: foo\r\nConnection: Upgrade\r\n\r\n")),
			"invalid response to the WebSocket handshake",
		},
		"another protocol": {listen(t, responds("SSH-2.0-OpenSSH_9.6\r\n")), "the response is not HTTP"},
		"nothing":          {listen(t, responds("")), "connection closed without a response"},
		"endless head": {
			listen(t, responds("HTTP/1.1 101 Switching Protocols\r\nA: "+strings.Repeat("a", 100<<10))),
			"response headers exceed 64 KiB",
		},
		"hangs up": {
			listen(t, upgrades(func(c net.Conn, in *bufio.Reader) { c.(*net.TCPConn).CloseWrite(); io.Copy(io.Discard, in) })),
			"connection closed before the pong",
		},
		"closes":     {listen(t, upgrades(frames("\x88\x02\x03\xf3"))), "closed with 1011 before the pong"},
		"wrong pong": {listen(t, upgrades(frames("\x8a\x01x\x88\x02\x03\xe8"))), "closed with 1000 before the pong"},
		"bad frame":  {listen(t, upgrades(frames("\xff\x00"))), "websocket: "},
		"pong, then hangs up": {
			listen(t, upgrades(func(c net.Conn, in *bufio.Reader) { io.CopyN(io.Discard, in, 13); io.WriteString(c, pong) })),
			"",
		},
		"pong, then nonsense": {listen(t, upgrades(frames(pong+"\xff\xff"))), ""},
		"large messages": {
			listen(t, upgrades(frames("\x82\x7f\x00\x00\x00\x00\x00\x10\x00\x00"+strings.Repeat("z", 1<<20)+pong+"\x88\x02\x03\xe8"))),
			"",
		},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			got := try(t, c.address, webSocketCheck("/"), nil)
			if got != c.want && !(strings.HasSuffix(c.want, ": ") && strings.HasPrefix(got, c.want)) {
				t.Errorf("%q, want %q", got, c.want)
			}
		})
	}
}

func TestWebSocketProbeTimesOut(t *testing.T) {
	over := make(chan struct{})
	defer close(over)
	check := webSocketCheck("/")
	check.Timeout = durationpb.New(50 * time.Millisecond)
	if got := try(t, listen(t, func(net.Conn) { <-over }), check, nil); got != "timeout after 50ms" {
		t.Errorf("without a response: %q", got)
	}
	got, timeout := tryLonger(t, listen(t, upgrades(func(net.Conn, *bufio.Reader) { <-over })), check)
	if got != "no pong after "+timeout.String() {
		t.Errorf("without a pong: %q", got)
	}
}

// A backend that ignores our Close frame is healthy and delays the probe by at most closeWait.
func TestConnectionWithoutACloseResponseIsCut(t *testing.T) {
	testenv.Long(t, "has a real time limit")
	address := listen(t, upgrades(frames("\x8a\x07"+pingData)))
	check := webSocketCheck("/")
	check.Timeout = durationpb.New(time.Hour)
	begin := time.Now()
	if got := try(t, address, check, nil); got != "" {
		t.Errorf("%q", got)
	}
	if took := time.Since(begin); took < closeWait || took > closeWait+10*time.Second {
		t.Errorf("it took %v", took)
	}
}

func TestUnwatchCancelsAWebSocketProbe(t *testing.T) {
	for name, then := range map[string]func(started chan<- struct{}) func(net.Conn){
		"in the handshake": func(started chan<- struct{}) func(net.Conn) {
			return func(c net.Conn) { http.ReadRequest(bufio.NewReader(c)); close(started); io.Copy(io.Discard, c) }
		},
		"before the pong": func(started chan<- struct{}) func(net.Conn) {
			return upgrades(func(_ net.Conn, in *bufio.Reader) { in.ReadByte(); close(started); io.Copy(io.Discard, in) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			started := make(chan struct{})
			l, err := net.ResolveTCPAddr("tcp", listen(t, then(started)))
			if err != nil {
				t.Fatal(err)
			}
			check := webSocketCheck("/")
			check.Timeout = durationpb.New(time.Hour)
			target := targetOf(t, l, check)
			ctx, cancel := context.WithCancel(t.Context())
			go func() { <-started; cancel() }()
			if got, _ := target.probeOnce(ctx); got == "" {
				t.Error("healthy")
			}
		})
	}
}
