package main

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/proc"
	"github.com/pyserve/pyserve/e2e/bench/harness"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

func TestPercentile(t *testing.T) {
	hundred := make([]time.Duration, 100)
	for i := range hundred {
		hundred[i] = time.Duration(i + 1)
	}
	for _, test := range []struct {
		values []time.Duration
		p      int
		want   time.Duration
	}{
		{nil, 500, 0}, {hundred[:1], 990, 1}, {hundred[:2], 500, 1}, {hundred[:3], 500, 2},
		{hundred, 500, 50}, {hundred, 990, 99}, {hundred, 999, 100}, {hundred[:50], 990, 50},
	} {
		if got := harness.Quantile(test.values, float64(test.p)/1000); got != test.want {
			t.Errorf("%d thousandths of %d values: %d, want %d", test.p, len(test.values), got, test.want)
		}
	}
}

// loadOn sends a short load to an address. It measures the test process's CPU time and memory.
func loadOn(t *testing.T, scenario, address string) result {
	t.Helper()
	return loadFor(t, scenario, address, 0.1)
}

func loadFor(t *testing.T, scenario, address string, seconds float64) result {
	t.Helper()
	if _, err := proc.Memory(os.Getpid()); err != nil {
		testenv.Unavailable(t, "needs Linux: %v", err)
	}
	r, err := runLoad(t.Context(), job{
		Scenario: scenario, Address: address, PID: os.Getpid(), Root: os.Getpid(),
		Seconds: seconds, Idle: 10, Grace: time.Minute,
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestLoadOnTheBackendWithoutAProxy(t *testing.T) {
	testenv.Long(t, "runs every workload at full speed")
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- newBackend().serve(ctx, l) }()
	for _, s := range scenarios() {
		if s.tls || !slices.Contains(workloads(), s.name) {
			continue
		}
		r := loadOn(t, s.name, l.Addr().String())
		// On a busy machine, a short window may contain no response.
		for seconds := 1.0; s.work != nil && r.Requests == 0 && len(r.Errors) == 0 && seconds <= 16; seconds *= 4 {
			r = loadFor(t, s.name, l.Addr().String(), seconds)
		}
		if len(r.Errors) > 0 || s.work != nil && r.Requests == 0 {
			t.Errorf("%s: %+v", s.name, r)
		}
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestWrongResponsesCountAsErrors(t *testing.T) {
	t.Parallel()
	for want, handler := range map[string]http.HandlerFunc{
		"502 Bad Gateway": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) },
		"unexpected response body": func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, strings.ToUpper(string(smallBody())))
		},
		"Content-Length 3": func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "yes") },
		"read response: ":  func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		server := httptest.NewServer(handler)
		r := loadOn(t, plain, server.Listener.Addr().String())
		server.Close()
		checkOnlyErrors(t, r, want)
	}
}

func TestWrongHTTP2ResponsesCountAsErrors(t *testing.T) {
	t.Parallel()
	for want, handler := range map[string]http.HandlerFunc{
		"want status 200 and 13 bytes": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) },
		"unexpected response body":     func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "something else, and longer") },
		"stream reset":                 func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		server := httptest.NewUnstartedServer(handler)
		server.EnableHTTP2 = true
		server.StartTLS()
		r := loadOn(t, "http2-1", server.Listener.Addr().String())
		server.Close()
		checkOnlyErrors(t, r, want)
	}
}

func TestRefusedConnectionsAreCountedAsOneError(t *testing.T) {
	t.Parallel()
	address, err := porttest.FreeAddress()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{plain, "connection-1", "websocket-16", "idle-websocket"} {
		r := loadOn(t, name, address)
		if len(r.Errors) != 1 || r.Requests > 0 {
			t.Errorf("%s: %+v", name, r)
		}
	}
}

func checkOnlyErrors(t *testing.T, r result, want string) {
	t.Helper()
	if r.Requests > 0 || len(r.Errors) == 0 {
		t.Errorf("%s: %+v", want, r)
	}
	for text := range r.Errors {
		checkContains(t, text, want)
	}
}

func checkContains(t *testing.T, text, want string) {
	t.Helper()
	if !strings.Contains(text, want) {
		t.Errorf("%q does not contain %q", text, want)
	}
}
