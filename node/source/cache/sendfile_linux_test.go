package cache_test

import (
	"compress/gzip"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/source/cache"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// memoryFiles returns the number of the process's descriptors and mappings of cached bodies.
func memoryFiles(t *testing.T) (descriptors, mappings int) {
	const name = "/memfd:pyserve-cache"
	links, _ := filepath.Glob("/proc/self/fd/*")
	for _, link := range links {
		if target, _ := os.Readlink(link); strings.HasPrefix(target, name) {
			descriptors++
		}
	}
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	return descriptors, strings.Count(string(maps), name)
}

func awaitMemoryFiles(t *testing.T, want int) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprint(want, " memory files are open and mapped"), func() bool {
		descriptors, mappings := memoryFiles(t)
		return descriptors == want && mappings == want
	})
}

// startWithFile returns a fixture whose cached response for "/" is in a memory file.
func startWithFile(t *testing.T, body string, edit func(*Site, *Settings)) *fixture {
	f := start(t, func(w http.ResponseWriter, r *http.Request, _ int32) {
		addLines(w.Header(), []string{fresh, `ETag: "a"`, "Content-Type: text/plain"})
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		io.WriteString(w, body)
	}, edit)
	t.Cleanup(func() {
		f.store().Purge(&fleetv1.Purge{})
		awaitMemoryFiles(t, 0)
	})

	f.want(body, "/", "Host: x")
	for range 8 {
		f.want(body[:64<<10], "/", "Host: x", "Range: bytes=0-65535")
	}
	awaitMemoryFiles(t, 1)
	return f
}

func TestHitsFromMemoryFile(t *testing.T) {
	body := Incompressible(5, 1<<20+123)
	f := startWithFile(t, body, func(s *Site, _ *Settings) {
		s.Route.Compression = &resourcev1.Compression{Algorithms: []resourcev1.Coding{resourcev1.Coding_CODING_GZIP}}
	})

	for _, c := range []struct{ line, want string }{
		{"", body},
		{"Range: bytes=4097-300000", body[4097:300_001]},
		{"Range: bytes=-100000", body[len(body)-100_000:]},
		{"Range: bytes=7-40000", body[7:40_001]}, // too short for sendfile
		{"Range: bytes=7-9", body[7:10]},
		{"Range: bytes=9999999-", ""},
		{`If-None-Match: "a"`, ""},
		{"Cache-Control: no-cache", body}, // revalidation keeps the body
		{"", body},
	} {
		f.want(c.want, "/", "Host: x", c.line)
	}
	if _, got := Do(t, f.client, f.request(http.MethodHead, "/", "Host: x")); got != "" {
		t.Errorf("HEAD: got %d bytes", len(got))
	}

	_, compressed := f.get("/", "Host: x", "Accept-Encoding: gzip")
	z, err := gzip.NewReader(strings.NewReader(compressed))
	if err != nil {
		t.Fatal(err)
	}
	if got, _ := io.ReadAll(z); string(got) != body {
		t.Errorf("gzip: got %d bytes that differ from the body's %d", len(got), len(body))
	}
	if n := f.requests.Load(); n != 2 {
		t.Errorf("got %d backend requests, want a miss and a revalidation", n)
	}
	awaitMemoryFiles(t, 1)
}

// Cleartext HTTP/2 has the same cache key as HTTP/1.1, and reads the file's mapping.
func TestHTTP2HitFromMemoryFile(t *testing.T) {
	body := Incompressible(6, 300_000)
	f := startWithFile(t, body, nil)
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()

	r, got := Do(t, &http.Client{Transport: transport}, f.request(http.MethodGet, "/", "Host: x"))
	if got != body {
		t.Errorf("got %d bytes that differ from the body's %d", len(got), len(body))
	}
	wantHeader(t, r, "Cache-Status", "pyserve; hit")
}

func TestTLSHitsCreateNoMemoryFile(t *testing.T) {
	body := Incompressible(7, 100_000)
	site := RootSite(PortOf(Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		addLines(w.Header(), []string{fresh})
		io.WriteString(w, body)
	})))
	site.Route.Cache = &resourcev1.Cache{MaxObjectBytes: 1 << 20}
	p, config := StartSecure(t, site)

	w := ConnectTLS(t, p, config)
	for range 20 {
		w.Send(RawGet("/"))
		w.Want("GET", http.StatusOK, body)
	}
	if n, _ := memoryFiles(t); n != 0 {
		t.Errorf("%d memory files are open, want 0", n)
	}
}

func TestMemoryFileOutlivesItsEntryWhileSent(t *testing.T) {
	body := Incompressible(8, 8<<20) // more than the socket buffers hold
	for name, remove := range map[string]func(*fixture){
		"purge": func(f *fixture) { f.store().Purge(&fleetv1.Purge{}) },
		"eviction": func(f *fixture) {
			f.store().Configure(1<<10, map[*cache.Route]bool{f.OnlyRoute().Cache(): true})
		},
	} {
		f := startWithFile(t, body, nil)
		conn := dial(t, f.Address)
		conn.(*net.TCPConn).SetReadBuffer(64 << 10)
		w := NewWire(t, conn)
		w.Send(RawGet("/"))
		w.Head("HTTP/1.1 200")

		remove(f)
		if n := f.store().Stats().Responses; n != 0 {
			t.Errorf("%s: %d responses are stored, want 0", name, n)
		}
		awaitMemoryFiles(t, 1)
		if w.ReadString(len(body)) != body {
			t.Errorf("%s: the body differs", name)
		}
		awaitMemoryFiles(t, 0)
	}
}
