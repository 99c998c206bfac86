package ingress_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
)

// echo responds with its name, and describes the request in the headers Received and Sent. The query
// parameters status and header choose the rest of the response.
func echo(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		r.Header.Set("Proto", r.Proto)
		if r.TLS != nil {
			r.Header.Set("Client-Certificates", strconv.Itoa(len(r.TLS.PeerCertificates)))
		}
		sent, _ := json.Marshal(r.Header)
		w.Header().Set("Sent", string(sent))
		w.Header().Set("Received", r.Host+r.RequestURI)

		if key, value, ok := strings.Cut(r.URL.Query().Get("header"), ":"); ok {
			w.Header().Set(key, value)
		}
		if status, err := strconv.Atoi(r.URL.Query().Get("status")); err == nil {
			w.WriteHeader(status)
		}
		io.WriteString(w, name)
	}
}

// sent returns a header of the request that an echo backend received.
func sent(response *http.Response, name string) string {
	var header http.Header
	json.Unmarshal([]byte(response.Header.Get("Sent")), &header)
	return strings.Join(header.Values(name), ", ")
}

// start adds an endpoint to a Service, or the server of the host NAME.test. config is nil without TLS.
func (c *cluster) start(name string, handler http.Handler, config *tls.Config) {
	server := httptest.NewUnstartedServer(handler)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	if server.TLS, server.EnableHTTP2 = config, true; config != nil {
		config.NextProtos = []string{"h2", "http/1.1"}
		server.StartTLS()
	} else {
		server.Config.Protocols = new(http.Protocols)
		server.Config.Protocols.SetHTTP1(true)
		server.Config.Protocols.SetUnencryptedHTTP2(true)
		server.Start()
	}
	c.t.Cleanup(server.Close)
	c.servers[name] = append(c.servers[name], server)
}

func (c *cluster) addresses(name string) (endpoints []model.Endpoint) {
	if _, ok := c.servers[name]; !ok {
		c.start(name, echo(name), nil)
	}
	for _, server := range c.servers[name] {
		endpoints = append(endpoints, model.Endpoint{Address: server.Listener.Addr().String()})
	}
	return endpoints
}

// connect gives the node the endpoints of the Services. It returns a copy of the resources in which hosts
// of the domain test are local servers.
func (c *cluster) connect(original *model.Resources) *model.Resources {
	r := *original
	r.Routes, r.Pools = maps.Clone(r.Routes), maps.Clone(r.Pools)
	local := false
	for name, pool := range r.Pools {
		r.Pools[name] = proto.CloneOf(pool)
		for _, b := range r.Pools[name].GetBackends() {
			if host, ok := strings.CutSuffix(b.GetHost(), ".test"); ok {
				address := netip.MustParseAddrPort(c.addresses(host)[0].Address)
				b.Host, b.Port, local = address.Addr().String(), uint32(address.Port()), true
			} else if service := b.GetKubernetes(); service != nil {
				name := strings.TrimSuffix(service.GetName()+":"+service.GetPort(), ":http")
				c.node.SetEndpoints(model.DiscoveryKey(b), c.addresses(name))
			}
		}
	}
	for name, route := range r.Routes {
		if route.GetMirror().GetHost() == "mirror.test" {
			address := netip.MustParseAddrPort(c.addresses("mirror")[0].Address)
			r.Routes[name], local = proto.CloneOf(route), true
			r.Routes[name].Mirror.Host, r.Routes[name].Mirror.Port = address.Addr().String(),
				uint32(address.Port())
		}
		if url := route.GetAuth().GetForward().GetUrl(); strings.Contains(url, "auth.test") {
			r.Routes[name], local = proto.CloneOf(route), true
			r.Routes[name].GetAuth().GetForward().Url = strings.Replace(url, "auth.test",
				c.addresses("auth")[0].Address, 1)
		}
	}
	if local {
		r.Listener = proto.CloneOf(r.Listener)
		r.Listener.NoLocalBackends = false
	}
	return &r
}

// get sends a request for a URL to the node, over HTTP/2 for https. It returns the backend's text,
// or else the status, or "failed". header has pairs of names and values.
func (c *cluster) get(url string, header ...string) (string, *http.Response) {
	c.t.Helper()
	return c.send(http.MethodGet, url, "", header...)
}

func (c *cluster) send(method, url, body string, header ...string) (string, *http.Response) {
	t := c.t
	t.Helper()
	if !strings.Contains(url, "://") || strings.Index(url, "://") > len("https") {
		url = "http://" + url
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for pair := range slices.Chunk(header, 2) {
		request.Header.Set(pair[0], pair[1])
	}

	config := &tls.Config{ServerName: request.URL.Hostname(), InsecureSkipVerify: true}
	if c.client != nil {
		config.Certificates = c.client.Certificates
		if c.client.ServerName != "" {
			config.ServerName = c.client.ServerName
		}
	}
	transport := &http.Transport{
		ForceAttemptHTTP2: true, TLSClientConfig: config, ExpectContinueTimeout: time.Minute,
	}
	defer transport.CloseIdleConnections()
	for _, l := range c.node.Listeners() {
		if l.Tls == (request.URL.Scheme == "https") {
			request.URL.Host = l.Listen
		}
	}

	response, err := transport.RoundTrip(request)
	if err != nil {
		t.Logf("%s: %v", url, err)
		return "failed", &http.Response{}
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatalf("%s: %v", url, err)
	}
	if response.StatusCode != http.StatusOK {
		return strconv.Itoa(response.StatusCode), response
	}
	return string(text), response
}

// expectWith checks the result of one request with headers.
func (c *cluster) expectWith(url, want string, header ...string) *http.Response {
	c.t.Helper()
	got, response := c.get(url, header...)
	if got != want {
		c.t.Errorf("%s with %q: got %s, want %s", url, header, got, want)
	}
	return response
}

// expectHeaders checks pairs of names and values. A name that begins with ">" is a header that the
// backend got.
func (c *cluster) expectHeaders(response *http.Response, pairs ...string) {
	c.t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		got := response.Header.Get(pair[0])
		if name, ok := strings.CutPrefix(pair[0], ">"); ok {
			got = sent(response, name)
		}
		if got != pair[1] {
			c.t.Errorf("%s = %q, want %q", pair[0], got, pair[1])
		}
	}
}
