package node

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// countingBackend responds with its name and the number of the request.
func countingBackend(t *testing.T, name string) uint32 {
	var requests atomic.Int32
	return proxytest.PortOf(proxytest.Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, name, requests.Add(1))
	}))
}

func cacheForAnHour() *resourcev1.Cache {
	return &resourcev1.Cache{MaxObjectBytes: 1 << 20, DefaultTtl: durationpb.New(time.Hour)}
}

func TestApplyDropsOnlyTheCacheOfChangedRoutes(t *testing.T) {
	n := newNode(t, Options{})
	b := nodetest.NewBuild().Route("/a", countingBackend(t, "a")).Route("/b", countingBackend(t, "b"))
	b.Routes["/a"].Cache, b.Routes["/b"].Cache = cacheForAnHour(), cacheForAnHour()
	apply(t, n, 1, b)
	url := "http://" + n.ListenAddress()
	wantBody(t, url+"/a", "a1")
	wantBody(t, url+"/b", "b1")
	b.Routes["/b"].PreserveHost = true
	apply(t, n, 2, b)
	if got := n.proxy.Cache().Stats().Responses; got != 1 {
		t.Errorf("got %d responses after the apply, want 1", got)
	}
	wantBody(t, url+"/a", "a1")
	wantBody(t, url+"/b", "b2")
	for path, want := range map[string]string{"/a": "cache lookup: hit", "/a/new": "cache lookup: miss"} {
		got := explain(n, n.ListenAddress(), path).GetPolicies()
		if !slices.ContainsFunc(got, func(line string) bool { return strings.HasPrefix(line, want) }) {
			t.Errorf("explain %s: got %q, want %q", path, got, want)
		}
	}
}

func TestSplitPartsHaveSeparateCaches(t *testing.T) {
	n := newNode(t, Options{})
	b := splitBuild(countingBackend(t, "old"), countingBackend(t, "canary"))
	b.Routes["/"].Cache = cacheForAnHour()
	apply(t, n, 1, b)
	c, got := client(t, nil), map[string]int{}
	for range 80 {
		body, err := fetch(c, "http://"+n.ListenAddress()+"/")
		if err != nil {
			t.Fatal(err)
		}
		got[body]++
	}
	if got["old1"] != 60 || got["canary1"] != 20 {
		t.Errorf("got %v, want each part's first response 60 and 20 times", got)
	}
}

func TestCacheServesAllProtocols(t *testing.T) {
	n, ca := newNode(t, Options{}), certtest.New(t)
	var requests atomic.Int32
	body := proxytest.Incompressible(1, 300_000)
	backend := proxytest.Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		fmt.Fprint(w, body)
	})
	b := secured(t, nodetest.NewBuild().Route("/", portOf(backend)), ca, 0)
	b.Routes["/"].Cache, b.Listener.Http3, b.Listener.Port = cacheForAnHour(), true, uint32(porttest.Free(t))
	apply(t, n, 1, b)
	config := &tls.Config{RootCAs: ca.Pool(), ServerName: "a.example"}
	clients := map[string]*http.Client{
		"HTTP/1.1": clientOver(t, "http/1.1", config.Clone()), "HTTP/2.0": clientOver(t, "h2", config.Clone()),
		"HTTP/3.0": clientOfHTTP3(t, config.Clone()),
	}
	for first, filler := range clients {
		url := "https://" + n.ListenAddress() + "/" + first
		if _, got := proxytest.Get(t, filler, url); got != body {
			t.Errorf("miss over %s: got %d bytes, want %d", first, len(got), len(body))
		}
		for protocol, c := range clients {
			if r, got := proxytest.Get(t, c, url); r.Proto != protocol || got != body {
				t.Errorf("hit over %s: got %d bytes over %s, want %d", protocol, len(got), r.Proto, len(body))
			}
			if _, got := proxytest.Get(t, c, url, "Range", "bytes=10-19"); got != body[10:20] {
				t.Errorf("range over %s: got %.20q, want %q", protocol, got, body[10:20])
			}
		}
	}
	if got := int(requests.Load()); got != len(clients) {
		t.Errorf("got %d backend requests, want %d", got, len(clients))
	}
}
