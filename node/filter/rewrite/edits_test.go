package rewrite

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/wire/forwarded"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// FuzzEdits checks that an edited head differs from the original only by the removed and added headers. No
// client input can inject a header line.
func FuzzEdits(f *testing.F) {
	f.Add("/a%0D%0AX-Evil:%201", "q=\xff&{x}", "example.com", "X-Tenant: a\r\nx-gone: b\r\nOther: c\r\n")
	f.Add("//", "", "[::1]:80", "")
	e, host, err := newEdits("", &resourcev1.FieldEdits{
		Remove: []string{"x-gone"}, Add: []*resourcev1.Field{{Name: "X-From", Value: "{path}?{query}"}},
		Set: []*resourcev1.Field{{Name: "X-Tenant", Value: "{host}"}, {Name: "Host", Value: "{host}"}},
	}, &compiler{})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, path, query, authority, more string) {
		var r http1.Request
		var c forwarded.Client
		raw := "GET " + path + "?" + query + " HTTP/1.1\r\nHost: " + authority + "\r\n" + more + "\r\n"
		if n, err := r.Parse([]byte(raw)); err != nil || n != len(raw) {
			return
		}
		c.Host = r.Authority()
		v := &Variables{Request: &r, Client: &c, Path: r.Path()}
		var head []byte
		var want []string
		for i := range r.Len() {
			head = r.AppendLine(head, i)
			switch name := strings.ToLower(string(r.Name(i))); name {
			case "x-gone", "x-tenant":
			default:
				want = append(want, string(r.Name(i))+": "+string(r.Value(i)))
			}
		}
		want = append(want, "X-Tenant: "+string(c.Hostname(&r)), "X-From: "+path+"?"+query)
		out, err := e.Apply(append([]byte("kept"), head...), len("kept"), v)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := string(out), "kept"+strings.Join(want, "\r\n")+"\r\n"; got != want {
			t.Fatalf("%q, want %q", got, want)
		}
		if named := host.Append(nil, v); http1.CheckValue(named) != nil {
			t.Fatalf("the host is %q", named)
		}
	})
}
