package status

import (
	"errors"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/control/nodes"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestExplainEncodesTheRequest(t *testing.T) {
	for _, tt := range []struct {
		method, url string
		headers     []string
		head        string
		tls         bool
	}{
		{"GET", "http://a.example.com/x?y=1#z", nil, "GET /x?y=1 HTTP/1.1\r\nHost: a.example.com\r\n\r\n", false},
		{"GET", "HTTPS://A:8443", nil, "GET / HTTP/1.1\r\nHost: A:8443\r\n\r\n", true},
		{"GET", "http://[::1]:80?q", nil, "GET /?q HTTP/1.1\r\nHost: [::1]:80\r\n\r\n", false},
		{"get", "/p/../%2e//é?u=http://b/", nil, "get /p/../%2e//é?u=http://b/ HTTP/1.1\r\nHost: \r\n\r\n", false},
		{"GET", "a.example.com/x", nil, "GET /x HTTP/1.1\r\nHost: a.example.com\r\n\r\n", false},
		{"OPTIONS", "*", nil, "OPTIONS * HTTP/1.1\r\nHost: \r\n\r\n", false},
		{"GET", "", nil, "GET / HTTP/1.1\r\nHost: \r\n\r\n", false},
		{"POST", "http://a/", []string{"host: b ", "X-Y:1", "X-Y:  2"}, "POST / HTTP/1.1\r\nHost: b\r\nX-Y: 1\r\nX-Y: 2\r\n\r\n", false},
	} {
		q, err := explainCommand(&operatorv1.ExplainRequest{Method: tt.method, Url: tt.url, Headers: tt.headers})
		if err != nil || string(q.GetHead()) != tt.head || q.GetTls() != tt.tls {
			t.Errorf("%s %s: %q, %t, %v", tt.method, tt.url, q.GetHead(), q.GetTls(), err)
		}
	}
	for _, m := range []*operatorv1.ExplainRequest{
		{Method: "GET", Url: "ftp://a/"},
		{Method: "GET\r\nX: y", Url: "http://a/"},
		{Method: "GET", Url: "http://a/ HTTP/1.1\r\n\r\nGET /"},
		{Method: "GET", Url: "http://a/", Headers: []string{"X: 1\r\n\r\nGET / HTTP/1.1"}},
		{Method: "GET", Url: "http://a/", Headers: []string{"Host: 1\nX: y"}},
		{Method: "GET", Url: "http://a/", Headers: []string{"no colon"}},
		{Method: "GET", Url: "http://a/" + strings.Repeat("x", maxRequestHead)},
	} {
		if _, err := explainCommand(m); !errors.Is(err, nodes.ErrInvalidQuery) {
			t.Errorf("explainCommand(%.80v): got %v, want %v", m, err, nodes.ErrInvalidQuery)
		}
	}
}

// Every command holds exactly one request, within the nodes' size limit.
func FuzzExplainCommand(f *testing.F) {
	f.Add("GET", "http://a/x?y#z", "Host: b")
	f.Add("G\r\nET", "://", ":")
	f.Add("", "https://[::1]:1", "X: \r\n\r\n")
	f.Fuzz(func(t *testing.T, method, url, header string) {
		q, err := explainCommand(&operatorv1.ExplainRequest{Method: method, Url: url, Headers: []string{header}})
		if err != nil {
			return
		}
		head, ended := strings.CutSuffix(string(q.GetHead()), "\r\n\r\n")
		lines := strings.Split(head, "\r\n")
		if !ended || len(lines) < 2 || len(lines) > 3 || strings.ContainsAny(strings.Join(lines, ""), "\r\n") ||
			len(head) > maxRequestHead {
			t.Errorf("%q %q %q became %q", method, url, header, q.GetHead())
		}
	})
}
