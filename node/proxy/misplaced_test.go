package proxy_test

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func TestMisdirectedAndTraceRequests(t *testing.T) {
	b := nodetest.NewRecorder(t, Sized("ok"))
	for _, c := range []struct {
		trusted, request, want string
	}{
		{"", "GET https://x/ HTTP/1.1\r\nHost: x\r\n", "HTTP/1.1 421 "},
		{"127.0.0.0/8", "GET https://x/ HTTP/1.1\r\nHost: x\r\n", "HTTP/1.1 200 "},
		{"", "GET http://x/ HTTP/1.1\r\nHost: x\r\n", "HTTP/1.1 200 "},
		{"", "TRACE / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n", "HTTP/1.1 400 "},
		{"", "TRACE / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n", "HTTP/1.1 400 "},
		{"", "TRACE / HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n", "HTTP/1.1 200 "},
	} {
		s := Settings{}
		if c.trusted != "" {
			s.Trusted = []string{c.trusted}
		}
		p := StartWith(t, s, RootSite(b.Port()))
		if got := p.RoundTrip(t, c.request+"Connection: close\r\n\r\n"); !strings.HasPrefix(got, c.want) {
			t.Errorf("%q: %.60q, want %q", c.request, got, c.want)
		}
	}
}

func TestUpgradeToTLSAndH2CIsNotForwarded(t *testing.T) {
	b := nodetest.NewRecorder(t, Sized("ok"))
	p := Start(t, RootSite(b.Port()))
	for sent, want := range map[string]string{
		"TLS/1.0": "", "tls/1.3, h2c": "", "TLS": "", "H2C": "",
		"TLS/1.2, websocket": "websocket", "h2c, foo/2, tls/1.0": "foo/2", "tlsx/1": "tlsx/1",
	} {
		p.RoundTrip(t, "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: "+sent+"\r\nConnection: upgrade, close\r\n\r\n")
		if got := strings.Join(Fields(b.Head(t), "Upgrade"), ", "); got != want {
			t.Errorf("%q: the backend got %q, want %q", sent, got, want)
		}
	}
}
