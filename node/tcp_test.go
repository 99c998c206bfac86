package node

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
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/report"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	"github.com/pyserve/pyserve/node/wire/proxyproto"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// tcpNode is a node whose listeners have ephemeral ports, with a certificate for *.example.com.
type tcpNode struct {
	*Node
	t         *testing.T
	authority *certtest.Authority
	pair      certtest.Pair
}

const withCertificate = "ssl: {enabled: true, cert_file: cert, key_file: key}"

func newTCPNode(t *testing.T, o Options) *tcpNode {
	t.Parallel()
	o.Listen, o.OwnPort = "127.0.0.1:0", func(string) string { return "127.0.0.1:0" }
	authority := certtest.New(t)
	return &tcpNode{newNode(t, o), t, authority, authority.Issue(t, "*.example.com")}
}

func (n *tcpNode) applyf(format string, args ...any) {
	n.t.Helper()
	files := map[string][]byte{"cert": n.pair.ChainPEM, "key": n.pair.KeyPEM, "ca": n.authority.PEM}
	read := func(name string) ([]byte, error) { return files[name], nil }
	resources, problems := config.Parse(fmt.Appendf(nil, format, args...), read)
	if resources == nil {
		n.t.Fatal(problems)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		n.t.Fatal(err)
	}
	g, err := n.Prepare(release(n.Applied().GetRevision()+1), b)
	if err != nil {
		n.t.Fatal(err)
	}
	n.Apply(g)
}

func (n *tcpNode) dial(listener string) net.Conn {
	return nodetest.Dial(n.t, n.live.Load().service(listener).port.Address())
}

// greeter starts a backend that speaks first, echoes its input, and says "bye" after the client's EOF. wrap may
// replace the connection and the greeting.
func greeter(t *testing.T, name string, wrap func(net.Conn) (net.Conn, string)) string {
	b := nodetest.NewRawBackend(t, func(c net.Conn) {
		greeting := name
		if wrap != nil {
			c, greeting = wrap(c)
		}
		io.WriteString(c, greeting+"\n")
		io.Copy(c, struct{ io.Reader }{c})
		io.WriteString(c, "bye\n")
		c.Close()
	})
	return fmt.Sprint("127.0.0.1:", b.Port())
}

// nextLine returns the next line, or "closed".
func nextLine(t *testing.T, c net.Conn) string {
	t.Helper()
	var line []byte
	for b := make([]byte, 1); ; line = append(line, b[0]) {
		switch _, err := io.ReadFull(c, b); {
		case errors.Is(err, os.ErrDeadlineExceeded):
			t.Fatalf("timeout after %q", line)
		case err != nil:
			return "closed"
		case b[0] == '\n':
			return string(line)
		}
	}
}

func wantLine(t *testing.T, c net.Conn, send, want string) {
	t.Helper()
	io.WriteString(c, send)
	if got := nextLine(t, c); got != want {
		t.Fatalf("after %q: got %q, want %q", send, got, want)
	}
}

func TestTCPForwardsAndRecords(t *testing.T) {
	var log bytes.Buffer
	accessLog, err := accesslog.New(accesslog.Options{
		Writer: &log, Fields: []string{"proto", "route", "status", "received", "sent", "retries"},
	})
	if err != nil {
		t.Fatal(err)
	}
	metrics := prometheus.NewRegistry()
	n := newTCPNode(t, Options{AccessLog: accessLog, Registerer: metrics})
	n.applyf("server: {tcp: [{name: db, listen: 1, health_check: off, "+
		"backends: [%s, {host: 127.0.0.1, port: %s, backup: true}]}]}",
		porttest.Closed(t), strings.TrimPrefix(greeter(t, "hello", nil), "127.0.0.1:"))
	c := n.dial("db")
	wantLine(t, c, "", "hello") // the server speaks first, after a retry
	wantLine(t, c, "ping\n", "ping")
	if got := gaugeValue(t, metrics, "pyserve_tcp_connections"); got != 1 {
		t.Errorf("pyserve_tcp_connections = %v, want 1", got)
	}
	c.(*net.TCPConn).CloseWrite()
	wantLine(t, c, "", "bye")
	wantLine(t, c, "", "closed")
	testenv.Eventually(t, "the tunnel ends", func() bool { return n.tunnels.Len() == 0 })
	if got := n.Sample(1).GetRoutes()[0].GetCounts(); got.GetRequests() != 1 || got.GetReceived() != 5 || got.GetSent() != 15 {
		t.Errorf("sample: %v, want 1 request, 5 bytes received and 15 sent", got)
	}
	accessLog.Close(context.Background())
	const want = "proto=TCP route=db status=200 received=5 sent=15 retries=1\n"
	if got := strings.ReplaceAll(log.String(), `"`, ""); got != want {
		t.Errorf("access log: %q, want %q", got, want)
	}
}

func TestTCPNeverFailsOpen(t *testing.T) {
	n := newTCPNode(t, Options{})
	var status atomic.Int32
	decided := make(chan struct{})
	check := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-decided:
			w.WriteHeader(int(status.Load()))
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(check.Close)
	db := greeter(t, "db", nil)
	route := fmt.Sprintf("backends: [%s], health_check: {type: http, port: %d, interval: 1m, timeout: 1m}",
		db, check.Listener.Addr().(*net.TCPAddr).Port)
	const document = "server: {tcp: [{name: close, listen: 1, on_unhealthy: close, %[1]s}, {name: keep, listen: 2, %[1]s}]}"
	n.applyf(document, route)
	wantLine(t, n.dial("keep"), "", "closed") // no verdict yet
	status.Store(http.StatusOK)
	close(decided)
	testenv.Eventually(t, "the check passes", func() bool {
		return n.live.Load().tcp["close"].HasEndpoint() && n.live.Load().tcp["keep"].HasEndpoint()
	})
	closing, kept := n.dial("close"), n.dial("keep")
	wantLine(t, closing, "", "db")
	wantLine(t, kept, "", "db")

	// The connections follow the verdicts of a changed health check.
	status.Store(http.StatusServiceUnavailable)
	n.applyf(document, strings.Replace(route, "type: http", "type: http, path: /primary", 1))
	wantLine(t, closing, "", "closed")
	wantLine(t, kept, "ping\n", "ping")
	wantLine(t, n.dial("keep"), "", "closed")
	if got := report.LatestFailures(n.proxy, &fleetv1.NodeCommand{LatestFailures: 1}).GetFailed()[0]; got.GetRoute() != "keep" || got.GetSentence() != "No endpoint is healthy." {
		t.Errorf("the latest failure is %v, want no healthy endpoint", got)
	}
}

func TestTCPApplyKeepsConnections(t *testing.T) {
	n := newTCPNode(t, Options{TunnelRemovalTime: time.Millisecond})
	a, b := greeter(t, "a", nil), greeter(t, "b", nil)
	const document = "server: {tcp: [{name: one, listen: 1, backends: [%s], health_check: off}, " +
		"{name: two, listen: 2, backends: [%s], health_check: off, %s}]}"
	n.applyf(document, a, a, "")
	one, two := n.dial("one"), n.dial("two")
	wantLine(t, one, "", "a")
	wantLine(t, two, "", "a")
	n.applyf(document, a, b, "circuit_breaker: {max_connections: 1}")
	wantLine(t, two, "", "closed")
	wantLine(t, one, "ping\n", "ping")
	wantLine(t, n.dial("two"), "", "b")
	wantLine(t, n.dial("two"), "", "closed") // at the limit
	n.applyf(document, a, b, "ip: {deny: [127.0.0.0/8]}")
	wantLine(t, n.dial("two"), "", "closed")
	n.applyf(document, a, b, "timeouts: {idle: 1ms}")
	idle := n.dial("two")
	for nextLine(t, idle) != "closed" {
	}

	// An HTTP route can take over the name, and its pool.
	n.applyf("server: {reverse_proxy: [{name: one, backends: [%s], health_check: off}]}", a)
	wantLine(t, one, "", "closed")
	if n.live.Load().pool("one").tcp {
		t.Error("the HTTP route uses the TCP route's pool")
	}
}

// inPieces writes each TLS record as many small records.
type inPieces struct {
	net.Conn
	done bool
}

func (c *inPieces) Write(record []byte) (int, error) {
	if c.done {
		return c.Conn.Write(record)
	}
	c.done = true
	for rest := record[5:]; len(rest) > 0; rest = rest[min(len(rest), 50):] {
		part := rest[:min(len(rest), 50)]
		if _, err := c.Conn.Write(append([]byte{record[0], record[1], record[2], 0, byte(len(part))}, part...)); err != nil {
			return 0, err
		}
	}
	return len(record), nil
}

func TestTCPSharesAPortWithHTTPS(t *testing.T) {
	n := newTCPNode(t, Options{})
	own := n.authority.Issue(t, "vault.example.com")
	vault := greeter(t, "", func(c net.Conn) (net.Conn, string) {
		secured := tls.Server(c, &tls.Config{Certificates: []tls.Certificate{own.TLS}, NextProtos: []string{"vault"}})
		secured.Handshake()
		return secured, "vault " + secured.ConnectionState().NegotiatedProtocol
	})
	n.applyf(`server:
  reverse_proxy: [{respond: {body: "web\n"}}]
  tcp:
    - {name: vault, listener: main, sni: [vault.example.com], backends: [%[1]s], health_check: off}
    - {name: plain, listener: main, sni: [plain.example.com], ssl: true, backends: [%[2]s], health_check: off}
    - {name: both, listen: 1, sni: ["*.example.com"], ssl: true, backends: ["https://%[1]s"], health_check: off,
       tls: {ca_file: ca, server_name: vault.example.com}}
`+withCertificate, vault, greeter(t, "plain", nil))
	dial := func(listener, name string) *tls.Conn {
		config := &tls.Config{ServerName: name, RootCAs: n.authority.Pool(), NextProtos: []string{"vault", "http/1.1"}}
		return tls.Client(&inPieces{Conn: n.dial(listener)}, config)
	}
	wantLine(t, dial("default", "VAULT.example.com"), "", "vault vault")
	wantLine(t, dial("both", "a.example.com"), "", "vault ")
	wantLine(t, dial("both", "a.example.org"), "", "closed")
	terminated := dial("default", "plain.example.com")
	wantLine(t, terminated, "", "plain")
	terminated.CloseWrite()
	wantLine(t, terminated, "", "bye")
	for host, want := range map[string]string{"www": "200 OK", "vault": "421 Misdirected Request"} {
		request := "GET / HTTP/1.1\r\nHost: " + host + ".example.com\r\n\r\n"
		wantLine(t, dial("default", "www.example.com"), request, "HTTP/1.1 "+want+"\r")
	}

	for host, want := range map[string]string{"vault": "vault", "www": "/"} {
		head := []byte("GET / HTTP/1.1\r\nHost: " + host + ".example.com\r\n\r\n")
		if got := n.Explain(&fleetv1.NodeCommand{Head: head, Tls: true, Port: 443}); got.GetRoute() != want {
			t.Errorf("explain %s: %v, want the route %s", host, got, want)
		}
	}
}

func TestTCPProxyProtocol(t *testing.T) {
	n := newTCPNode(t, Options{})
	backend := greeter(t, "", func(c net.Conn) (net.Conn, string) {
		h, err := proxyproto.Read(c)
		return c, fmt.Sprint(h.Source, " ", h.Destination, " ", err)
	})
	n.applyf(`server:
  trusted_proxies: [127.0.0.1]
  tcp:
    - {name: direct, listen: 1, send_proxy_protocol: v1, backends: [%[1]s], health_check: off}
    - {name: behind, listen: 2, send_proxy_protocol: v2, backends: [%[1]s], health_check: off, proxy_protocol: true}
`, backend)
	c := n.dial("direct")
	wantLine(t, c, "", fmt.Sprint(c.LocalAddr(), " ", c.RemoteAddr(), " <nil>"))
	c = n.dial("behind")
	wantLine(t, c, "PROXY TCP4 192.0.2.1 192.0.2.2 3 4\r\nping\n", "192.0.2.1:3 192.0.2.2:4 <nil>")
	wantLine(t, c, "", "ping")
}

func TestHTTPProxyProtocol(t *testing.T) {
	n := newTCPNode(t, Options{})
	var probed atomic.Bool
	backend := nodetest.NewRawBackend(t, func(c net.Conn) {
		h, err := proxyproto.Read(c)
		for r, count := bufio.NewReader(c), 1; err == nil; count++ {
			if _, err = nodetest.ReadHead(r); err == nil {
				probed.CompareAndSwap(false, !h.Source.IsValid())
				fmt.Fprintf(c, "HTTP/1.1 200 %s %d\r\nContent-Length: 0\r\n\r\n", h.Source, count)
			}
		}
	})
	n.applyf("server: {defaults: {send_proxy_protocol: v2}, reverse_proxy: [{backends: [127.0.0.1:%d], "+
		"health_check: {type: http, interval: 100ms}, timeouts: {keep_alive: 1h}}]}", backend.Port())
	clients := []net.Conn{n.dial("default"), n.dial("default")}
	for count := 1; count <= 2; count++ {
		for _, c := range clients { // each reuses only its own backend connection
			wantLine(t, c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n", fmt.Sprintf("HTTP/1.1 200 %s %d\r", c.LocalAddr(), count))
			for nextLine(t, c) != "\r" {
			}
			testenv.Eventually(t, "the request ends", func() bool { return n.Load().GetRequests() == 0 })
		}
	}
	testenv.Eventually(t, "a probe sends a header without addresses", probed.Load)
}

// A route that passes TLS through probes over TLS, but must not add TLS to the clients' connections.
func TestTCPCheckOverTLS(t *testing.T) {
	n := newTCPNode(t, Options{})
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	s.TLS = &tls.Config{Certificates: []tls.Certificate{n.pair.TLS}}
	s.StartTLS()
	t.Cleanup(s.Close)
	n.registry.SetEndpoints("service:vault", []model.Endpoint{{Address: s.Listener.Addr().String()}})
	n.applyf("server: {tcp: [{name: vault, listen: 1, backends: [{service: vault}], " +
		"health_check: {type: http, ssl: true, interval: 1s}, tls: {ca_file: ca, server_name: a.example.com}}]}")
	testenv.Eventually(t, "the check passes", n.live.Load().tcp["vault"].HasEndpoint)
	c := tls.Client(n.dial("vault"), &tls.Config{ServerName: "a.example.com", RootCAs: n.authority.Pool()})
	wantLine(t, c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 200 OK\r")
}

func TestTCPConnectionOutlivesAReplacedMember(t *testing.T) {
	n := newTCPNode(t, Options{})
	const key = "service:db"
	old, next := greeter(t, "old", nil), greeter(t, "new", nil)
	n.registry.SetEndpoints(key, []model.Endpoint{{Address: old}})
	n.applyf(`server: {tcp: [{name: db, listen: 1, backends: [{service: db}], on_unhealthy: close,
    health_check: {send: "ping\n", expect: ping}}]}`)
	route := n.live.Load().tcp["db"]
	testenv.Eventually(t, "the check passes", route.HasEndpoint)
	c := n.dial("db")
	wantLine(t, c, "", "old")
	owner := proxy.TunnelOwner{Backend: n.registry.BackendsOf(key)[0].EndpointAt(old)}

	n.registry.SetDrainTime(key, time.Hour)
	n.registry.SetEndpoints(key, []model.Endpoint{{Address: next}})
	if route.MustClose(owner) {
		t.Error("on_unhealthy closes a connection that is being drained")
	}
	testenv.Eventually(t, "the new member passes the check", route.HasEndpoint)
	wantLine(t, n.dial("db"), "", "new")
	wantLine(t, c, "query\n", "query")
}

func TestTCPRejectPercent(t *testing.T) {
	n := newLoopbackNode(t)
	backend := startBackend(t, func(http.ResponseWriter, *http.Request) {})
	for i, percent := range []int{0, 100} {
		const document = "server: {tcp: [{name: db, listen: 5432, BACKEND, health_check: off, reject_percent: %d}]}"
		applyConfig(t, n, uint64(i+1), fmt.Sprintf(document, percent), backend, nil)
		response, err := client(t, nil).Get("http://" + addressOf(n, "db"))
		if err == nil {
			response.Body.Close()
		}
		if rejected := err != nil; rejected != (percent == 100) {
			t.Errorf("reject_percent %d: got the error %v", percent, err)
		}
	}
}

func TestTCPConnectionToAnUnreadyEndpoint(t *testing.T) {
	for _, onUnhealthy := range []string{"keep", "close"} {
		t.Run(onUnhealthy, func(t *testing.T) {
			n := newTCPNode(t, Options{})
			const key = "consul:db"
			address := greeter(t, "db", nil)
			n.registry.SetEndpoints(key, []model.Endpoint{{Address: address}})
			n.applyf("server: {tcp: [{name: db, listen: 1, backends: [{consul: db}], on_unhealthy: %s}]}", onUnhealthy)
			route := n.live.Load().tcp["db"]
			testenv.Eventually(t, "the check passes", route.HasEndpoint)
			c := n.dial("db")
			wantLine(t, c, "", "db")

			n.registry.SetEndpoints(key, []model.Endpoint{{Address: address, State: model.EndpointPending}})
			if route.HasEndpoint() {
				t.Error("the endpoint accepts new connections")
			}
			owner := proxy.TunnelOwner{Backend: n.registry.BackendsOf(key)[0].EndpointAt(address)}
			if got := route.MayStayOpen(owner); got != (onUnhealthy == "keep") {
				t.Errorf("MayStayOpen = %v", got)
			}
			if onUnhealthy == "keep" {
				wantLine(t, c, "query\n", "query")
			} else if _, err := io.ReadAll(c); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error("the connection stays open")
			}
		})
	}
}
