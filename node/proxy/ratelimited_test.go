package proxy_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// twoRequests allows a burst of two requests, then one request per hour.
func twoRequests(key resourcev1.RateKey, header string) *resourcev1.RateLimit {
	return &resourcev1.RateLimit{Requests: 1, Per: durationpb.New(time.Hour), Burst: 2, Key: key, Header: header}
}

func TestRequestsOverRateLimitGet429(t *testing.T) {
	for name, scope := range map[string]resourcev1.RateScope{"node scope": resourcev1.RateScope_RATE_SCOPE_NODE,
		"cluster scope with one node": resourcev1.RateScope_RATE_SCOPE_CLUSTER} {
		t.Run(name, func(t *testing.T) { overTheRate(t, scope) })
	}
}

func overTheRate(t *testing.T, scope resourcev1.RateScope) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	s := RootSite(b.Port())
	s.Route.RateLimit = twoRequests(resourcev1.RateKey_RATE_KEY_CLIENT_IP, "")
	s.Route.RateLimit.Scope = scope
	p := Start(t, s)
	const request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n"
	answers := heads(p.RoundTrip(t,
		strings.Repeat(request, 3)+"GET / HTTP/1.1\r\nHost: x\r\nAccept: application/json\r\nConnection: close\r\n\r\n"))
	if len(answers) != 4 {
		t.Fatalf("%d responses: %q", len(answers), answers)
	}
	for i, want := range []string{"r=1;t=3600", "r=0;t=3600", "r=0;t=3600", "r=0;t=3600"} {
		if got := Fields(answers[i], "RateLimit"); len(got) != 1 || got[0] != `"default";`+want {
			t.Errorf("response %d: RateLimit %q, want %s", i+1, got, want)
		}
		if got := Fields(answers[i], "RateLimit-Policy"); len(got) != 1 || got[0] != `"default";q=1;w=3600` {
			t.Errorf("response %d: RateLimit-Policy %q", i+1, got)
		}
		status, retry := "200 OK", ""
		if i >= 2 {
			status, retry = "429 Too Many Requests", "3600"
		}
		if got := strings.Join(Fields(answers[i], "Retry-After"), ","); got != retry || !strings.HasPrefix(answers[i], "HTTP/1.1 "+status) {
			t.Errorf("response %d: %q with Retry-After %q, want %s with %q", i+1, Lines(answers[i])[0], got, status, retry)
		}
	}
	if n := b.Requests(); n != 2 {
		t.Errorf("the backend received %d requests, want 2", n)
	}
}

// heads splits the bytes received on one connection into responses.
func heads(all string) []string {
	var answers []string
	for i, part := range strings.Split(all, "HTTP/1.1 ") {
		if i > 0 {
			answers = append(answers, "HTTP/1.1 "+part)
		}
	}
	return answers
}

func TestRateLimitCountsHeaderValuesSeparately(t *testing.T) {
	b := nodetest.NewRecorder(t, EmptyAnswer)
	s := RootSite(b.Port())
	s.Route.RateLimit = twoRequests(resourcev1.RateKey_RATE_KEY_HEADER, "x-key")
	p := Start(t, s)
	statuses := ""
	for _, key := range []string{"a", "a", "a", "b", "b", "b", "", "", ""} {
		answer := p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nX-KEY: "+key+"\r\nConnection: close\r\n\r\n")
		statuses += answer[len("HTTP/1.1 "):][:3] + " "
	}
	if statuses != strings.Repeat("200 200 429 ", 3) {
		t.Error(statuses)
	}
}

func TestRedirectIsRateLimited(t *testing.T) {
	s := RootSite(1)
	s.Route.RateLimit = twoRequests(resourcev1.RateKey_RATE_KEY_ROUTE, "")
	s.Route.Redirect = &resourcev1.Redirect{To: "/there", Status: http.StatusFound}
	p := Start(t, s)
	answers := heads(p.RoundTrip(t,
		strings.Repeat("GET / HTTP/1.1\r\nHost: x\r\n\r\n", 2)+"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
	if len(answers) != 3 || !strings.HasPrefix(answers[1], "HTTP/1.1 302") || !strings.HasPrefix(answers[2], "HTTP/1.1 429") ||
		len(Fields(answers[1], "RateLimit")) != 1 {
		t.Errorf("%q", answers)
	}
}
