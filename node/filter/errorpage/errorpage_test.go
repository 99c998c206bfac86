package errorpage

import (
	"io/fs"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// envWith returns an environment with the given text resources.
func envWith(texts map[string]string) *filter.Env {
	return &filter.Env{Cache: new(filter.Cache), Resource: func(_ model.Kind, name string) ([]byte, error) {
		if texts[name] == "" {
			return nil, fs.ErrNotExist
		}
		return proto.Marshal(&resourcev1.Text{Content: []byte(texts[name])})
	}}
}

func set(t *testing.T, kind, page string) *Set {
	t.Helper()
	s, err := New(envWith(map[string]string{"page": page, "class": "any"}), &resourcev1.ErrorPages{Pages: []*resourcev1.ErrorPage{
		{First: 500, Last: 599, Type: kind, Text: "class"}, {First: 502, Last: 502, Type: kind, Text: "page"},
	}})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestStatusPageOverridesClassPage(t *testing.T) {
	s := set(t, "text/plain", "own")
	for status, want := range map[int]string{502: "own", 504: "any"} {
		if got := string(s.For(status).Append(nil, status, "")); got != want {
			t.Errorf("%d: %q, want %q", status, got, want)
		}
	}
	if s.For(404) != nil {
		t.Error("there is a page for 404")
	}
}

func TestMissingTextIsAnError(t *testing.T) {
	pages := &resourcev1.ErrorPages{Pages: []*resourcev1.ErrorPage{{First: 502, Last: 502}}}
	if _, err := New(envWith(nil), pages); err == nil {
		t.Error("got no error, want one for the missing text")
	}
}

func TestVariablesAreEscapedForTheirPage(t *testing.T) {
	const page = `<style>p {color: red}</style> {status} {reason} {request_id} {other} {`
	for kind, want := range map[string]string{
		"text/html":        `<style>p {color: red}</style> 502 Bad Gateway &lt;a&#34;&amp;{status} {other} {`,
		"text/plain":       `<style>p {color: red}</style> 502 Bad Gateway <a"&{status} {other} {`,
		"application/json": `<style>p {color: red}</style> 502 Bad Gateway \u003ca\"\u0026{status} {other} {`,
	} {
		if got := string(set(t, kind, page).For(502).Append(nil, 502, `<a"&{status}`)); got != want {
			t.Errorf("%s:\n%s, want\n%s", kind, got, want)
		}
	}
}

// FuzzParse checks that only the variables of a page change.
func FuzzParse(f *testing.F) {
	f.Add("{{status}}{status{request_id}")
	f.Fuzz(func(t *testing.T, page string) {
		got := string((&Page{Type: "text/plain", text: new(Parse(page))}).Append(nil, 502, "id"))
		if want := strings.NewReplacer("{status}", "502", "{reason}", "Bad Gateway", "{request_id}", "id").Replace(page); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	})
}

func TestAddLinks(t *testing.T) {
	links := []filter.Link{{Text: "Log in", URL: "/in?a&b"}}
	const anchor = `<p><a href="/in?a&amp;b">Log in</a></p>`
	for _, c := range []struct{ mediaType, page, want string }{
		{"text/html", "<BODY>no</BODY >\n", "<BODY>no" + anchor + "</BODY >\n"},
		{"text/html", "no", "no" + anchor},
		{"text/plain", "no", "no\nLog in: /in?a&b\n"},
		{"application/json", `{"a": {}}`, `{"a": {},"login_url":"/in?a&b"}`},
		{"application/json", `{ }`, `{ "login_url":"/in?a&b"}`},
		{"application/json", `{"login_url": "/own"}`, `{"login_url": "/own"}`},
		{"application/json", `[{}]`, `[{}]`},
		{"application/json", `null`, `null`},
	} {
		if got := string(AddLinks(c.mediaType, []byte(c.page), links)); got != c.want {
			t.Errorf("%s: got %s, want %s", c.page, got, c.want)
		}
	}
}
