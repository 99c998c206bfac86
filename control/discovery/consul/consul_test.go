package consul

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/discovery/httpapitest"
	"github.com/pyserve/pyserve/e2e/testenv"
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
		s.Expect("http://consul.invalid:8500/prefix/v1/health/service/api?passing=true&tag=eu&tag=v2")
		s.Respond(200, `[
			{"Node": {"Address": "10.0.0.1"}, "Service": {"Address": "", "Port": 80, "Weights": {"Passing": 3}}},
			{"Node": {"Address": "10.0.0.1"}, "Service": {"Address": "fd00::2", "Port": 81}},
			{"Node": {"Address": "10.0.0.1"}, "Service": {"Port": 80}},
			{"Node": {"Address": "10.0.0.3"}, "Service": {"Port": 0}}]`, index, "7")
		s.WantUpdate("10.0.0.1:80*3 [fd00::2]:81")
		s.Expect("index=7", "wait=30s")
		s.Respond(200, "[]", index, "8")
		s.WantUpdate("")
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
			"instances are registered without a port":                           func() { s.Respond(200, "[{}]", index, "8") },
			"response has no X-Consul-Index header: is this Consul's HTTP API?": func() { s.Respond(200, "[]") },
			"all instances are filtered by ACLs: the token needs service:read and node:read": func() {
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
