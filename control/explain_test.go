package control

import (
	"strings"
	"testing"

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
		_, err := explainCommand(m)
		errorIs(t, err, ErrInvalidQuery)
	}
}
