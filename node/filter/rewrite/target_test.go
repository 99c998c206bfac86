package rewrite

import (
	"bytes"
	"net/netip"
	"net/url"
	"testing"

	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// FuzzTarget checks that values added by a route cannot terminate the query or the request line, and that the
// backend decodes the parameters as configured.
func FuzzTarget(f *testing.F) {
	f.Add("/s/a%26b%0D%0A", "q=1&%71=2&x=%", "a.example")
	f.Add("/s/", "&&", "[::1]:80")
	f.Add("/other", "a+b&q", "")
	set := func(name, value string) *resourcev1.Field { return &resourcev1.Field{Name: name, Value: value} }
	target, err := newTarget(&resourcev1.Rewrite{Regex: "^/s/(.*)", To: "/{1}", Query: &resourcev1.QueryEdits{
		Set: []*resourcev1.Field{set("all", "{query}"), set("h&", "a b=&{host}"), set("q", "{1}")}, Remove: []string{"x"},
	}}, &compiler{})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, path, query, authority string) {
		var r http1.Request
		raw := "GET " + path + "?" + query + " HTTP/1.1\r\nHost: " + authority + "\r\n\r\n"
		if n, err := r.Parse([]byte(raw)); err != nil || n != len(raw) {
			return
		}
		c := forwarded.Client{Peer: netip.MustParseAddr("::1")}
		c.Read(&r, nil)
		v := &Variables{Request: &r, Client: &c, Path: r.Path()}
		target.AppendPath(nil, r.Path(), v)
		sent, _ := r.Query()
		out := target.AppendQuery(nil, sent, v)
		if _, err := http1.AppendRequestLine(nil, r.MethodName(), rootPath, out, true); err != nil || bytes.ContainsAny(out, " \r\n#") {
			t.Fatalf("%q: %v", out, err)
		}
		added := out[bytes.LastIndex(out, []byte("all=")):]
		values, err := url.ParseQuery(string(added))
		if err != nil || values.Get("all") != string(sent) || values.Get("h&") != "a b=&"+string(c.Hostname(&r)) {
			t.Fatalf("%q is read as %q, %v", added, values, err)
		}
	})
}
