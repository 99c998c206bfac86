package consul

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery/httpapitest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	index = "X-Consul-Index"
	one   = `[{"Node": {"Address": "10.0.0.1"}, "Service": {"Port": 80}}]`
)

func watch(t *testing.T, tokenFile string, test func(*testing.T, *httpapitest.Script)) {
	testenv.Bubble(t, func(t *testing.T) {
		source, err := New(Options{URL: "consul.invalid:8500/prefix/", TokenFile: tokenFile})
		if err != nil {
			t.Fatal(err)
		}
		service := &resourcev1.ConsulService{Name: "api", Tags: []string{"eu", "v2"}}
		test(t, httpapitest.Start(t, source, source.api, &resourcev1.Backend{Consul: service}))
	})
}

func TestInstances(t *testing.T) {
	watch(t, "", func(_ *testing.T, s *httpapitest.Script) {
		s.Expect("http://consul.invalid:8500/prefix/v1/health/service/api?tag=eu&tag=v2")
		s.Respond(200, `[
			{"Node": {"Address": "10.0.0.1"}, "Service": {"Address": "", "Port": 80, "Weights": {"Passing": 3}}},
			{"Node": {"Address": "10.0.0.1"}, "Service": {"Address": "fd00::2", "Port": 81}},
			{"Node": {"Address": "10.0.0.4"}, "Service": {"Port": 70000}},
			{"Node": {"Address": "not a host"}, "Service": {"Port": 80}},
			{"Node": {"Address": "10.0.0.5"}, "Service": {"Port": 80}, "Checks": [{"Status": "passing"}, {"Status": "warning"}]},
			{"Node": {"Address": "10.0.0.3"}, "Service": {"Port": 0}}]`, index, "7")
		s.WantUpdate("10.0.0.1:80*3 [fd00::2]:81 10.0.0.5:80(pending)")
		s.Expect("index=7", "wait=30s")
		s.Respond(200, "[]", index, "8")
		s.Expect("!index")
		s.Respond(200, "[]", index, "8")
		s.WantUpdate("")
		s.Expect("index=8")
		s.Respond(200, "[{}]", index, "9")
		s.WantUpdate("error: instances are registered without a port or a valid address")
	})
}

func TestIndexReset(t *testing.T) {
	watch(t, "", func(t *testing.T, s *httpapitest.Script) {
		started := time.Now()
		steps := []struct{ request, response string }{
			{"!index", "100"}, {"index=100", "5"}, {"!index", "0"}, {"index=1&", "6"}, {"index=6", "6"},
		}
		for _, step := range steps {
			s.Expect(step.request)
			s.Respond(200, one, index, step.response)
			s.WantUpdate("10.0.0.1:80")
		}
		if got, want := time.Since(started), 4*queryInterval; got != want {
			t.Errorf("five immediate responses took %v, want %v", got, want)
		}
	})
}

func TestErrorsAreReportedAndRetried(t *testing.T) {
	watch(t, "", func(_ *testing.T, s *httpapitest.Script) {
		for want, respond := range map[string]func(){
			`500 Internal Server Error: "No cluster leader"`:                    func() { s.Respond(500, "No cluster leader\n") },
			"no response within 40s":                                            func() {},
			"invalid response: unexpected EOF":                                  func() { s.Respond(200, one[:20], index, "8") },
			"response has no X-Consul-Index header: is this Consul's HTTP API?": func() { s.Respond(200, "[]") },
			"all instances are filtered by ACLs: the token needs service:read and node:read": func() {
				s.Respond(200, "[]", index, "8") // the streaming backend omits the header
				s.Expect("!index")
				s.Respond(200, "[]", index, "8", "X-Consul-Results-Filtered-By-ACLs", "true")
			},
		} {
			s.Expect("!index")
			s.Respond(200, one, index, "7")
			s.WantUpdate("10.0.0.1:80")
			s.Expect("index=7")
			respond()
			s.WantUpdate("error: query Consul: " + want)
		}
	})
}

func TestTokenRotation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	write := func(token string) {
		if err := os.WriteFile(path, []byte(token+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("old")
	watch(t, path, func(t *testing.T, s *httpapitest.Script) {
		for _, want := range []string{"old", "new"} {
			if got := s.Expect().Header.Get("X-Consul-Token"); got != want {
				t.Errorf("token = %q, want %q", got, want)
			}
			write("new")
			s.Respond(403, "ACL not found")
		}
	})
}

func TestCheckStates(t *testing.T) {
	for _, c := range []struct {
		states, weights string
		warning         bool
		want            string
	}{
		{"passing passing", `"Passing": 9, "Warning": 2`, true, "a:80*9"},
		{"warning passing", `"Passing": 9, "Warning": 2`, true, "a:80*2"},
		{"warning", `"Passing": 9`, true, "a:80"},
		{"warning", `"Passing": 9, "Warning": 0`, true, "a:80(terminating)"},
		{"warning", "", false, "a:80(pending)"},
		{"warning critical", "", true, "a:80(pending)"},
		{"maintenance", "", true, "a:80(pending)"},
	} {
		text := fmt.Sprintf(`[{"Service": {"Address": "a", "Port": 80, "Weights": {%s}}, "Checks": [{"Status": "%s"}]}, {}]`,
			c.weights, strings.ReplaceAll(c.states, " ", `"}, {"Status": "`))
		var instances []instance
		if err := json.Unmarshal([]byte(text), &instances); err != nil {
			t.Fatal(err)
		}
		if got := httpapitest.Format(endpointsOf(instances, c.warning)); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// agent counts connections as Consul does: an abandoned blocking query stays open until it times out.
type agent struct {
	major      int // HTTP version
	mu         sync.Mutex
	open, most int
	port       int
	changed    chan struct{}
	queries    sync.WaitGroup
}

func (a *agent) RoundTrip(r *http.Request) (*http.Response, error) {
	a.mu.Lock()
	a.open++
	a.most = max(a.most, a.open)
	changed := a.changed
	if r.FormValue("index") != fmt.Sprint(a.port) {
		changed = nil
	}
	a.mu.Unlock()
	response := make(chan *http.Response, 1)
	a.queries.Go(func() {
		if time.Sleep(time.Millisecond); changed != nil {
			select {
			case <-changed:
			case <-time.After(wait):
			}
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		a.open--
		body := strings.NewReader(strings.Replace(one, "80", fmt.Sprint(a.port), 1))
		response <- &http.Response{
			StatusCode: 200, ProtoMajor: a.major, Header: http.Header{index: {fmt.Sprint(a.port)}}, Body: io.NopCloser(body),
		}
	})
	select {
	case response := <-response:
		return response, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func TestConnectionLimit(t *testing.T) {
	const services = 230
	for major, limit := range map[int]int{1: 100, 2: 3 * services} {
		testenv.Bubble(t, func(t *testing.T) {
			source, err := New(Options{URL: "consul.invalid"})
			if err != nil {
				t.Fatal(err)
			}
			a := &agent{major: major, port: 80, changed: make(chan struct{})}
			defer a.queries.Wait()
			source.api.Transport = a
			var current atomic.Int64
			watchAll := func(duration time.Duration) {
				ctx, cancel := context.WithTimeout(t.Context(), duration)
				defer cancel()
				var watches sync.WaitGroup
				for i := range services {
					b := &resourcev1.Backend{Consul: &resourcev1.ConsulService{Name: fmt.Sprint("s", i)}}
					count := sync.OnceFunc(func() { current.Add(1) })
					watches.Go(func() {
						source.Watch(ctx, b, func(endpoints []model.Endpoint, _ error) {
							if httpapitest.Format(endpoints, nil) == "10.0.0.1:81" {
								count()
							}
						})
					})
				}
				watches.Wait()
			}
			watchAll(time.Second) // as during an apply
			watchAll(time.Second)
			time.AfterFunc(time.Minute, func() {
				a.mu.Lock()
				defer a.mu.Unlock()
				close(a.changed)
				a.port, a.changed = 81, make(chan struct{})
			})
			watchAll(time.Minute + map[int]time.Duration{1: 2 * pollInterval, 2: 2 * queryInterval}[major])
			if got := current.Load(); got != services {
				t.Errorf("HTTP/%d: %d services saw the change in time, want %d", major, got, services)
			}
			if a.most > limit {
				t.Errorf("HTTP/%d: %d concurrent queries, want at most %d", major, a.most, limit)
			}
		})
	}
}

func TestTLSFilesAreReread(t *testing.T) {
	dir := t.TempDir()
	o := Options{CAFile: dir + "/ca", CertFile: dir + "/cert", KeyFile: dir + "/key", Datacenter: "eu"}
	var config atomic.Pointer[tls.Config]
	rotate := func() {
		ca := certtest.New(t)
		pair := ca.Issue(t, "127.0.0.1")
		for path, pem := range map[string][]byte{o.CAFile: ca.PEM, o.CertFile: pair.ChainPEM, o.KeyFile: pair.KeyPEM} {
			if err := os.WriteFile(path, append([]byte("\ufeff"), pem...), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		config.Store(&tls.Config{
			Certificates: []tls.Certificate{pair.TLS}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool(),
			NextProtos: []string{"h2"},
		})
	}
	rotate()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.FormValue("dc"); got != "eu" {
			t.Errorf("dc = %q, want eu", got)
		}
		w.Header().Set(index, "1")
		fmt.Fprint(w, one)
	}))
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return config.Load(), nil }}
	server.EnableHTTP2, server.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	o.URL = server.URL
	source, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 2 {
		r, err := source.query(t.Context(), &resourcev1.ConsulService{Name: "api"}, 0)
		if err != nil || !r.multiplexed {
			t.Fatalf("query %d: got %+v, %v; want a response over HTTP/2", i, r, err)
		}
		source.api.Transport = source.api.Transport.(*http.Transport).Clone() // the next query must dial
		server.CloseClientConnections()
		rotate()
	}
}
