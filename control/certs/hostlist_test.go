package certs

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var isPublic = (&model.Resources{ACME: &resourcev1.Acme{Directory: model.LetsEncrypt}}).CanHaveCertificate

func TestParseList(t *testing.T) {
	two := []string{"a.example.com", "xn--bcher-kva.example.org"}
	for body, want := range map[string]hostList{
		"a.example.com\nxn--bcher-kva.example.org": {two,
			true, "", false},
		"\uFEFF# domains\r\n\r\n BÜCHER.example.org. # new\r\nA.Example.com.\r\na.example.com": {two,
			true, "", false},
		"\uFEFF\n[\"bücher.example.org\", \" A.example.com.\"]\n": {two,
			true, "", false},
		"\xff\xfea\x00.\x00d\x00e\x00": {[]string{"a.de"}, true, "", false},
		`["a.example.com", 7, "bücher.example.org"]`: {
			two, true, "element 2 is not a valid public host name (1 skipped)", false},
		"a.example.com\n\n*.example.com\nbücher.example.org": {
			two, true, "line 3 is not a valid public host name (1 skipped)", false},
		"Fatal error in\nindex.php\non line 3": {
			[]string{"index.php"}, false, "line 1 is not a valid public host name (2 skipped)", false},
	} {
		if got, err := parseList([]byte(body), isPublic); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, %v; want %+v", body, got, err, want)
		}
	}
	for _, body := range []string{
		"", "[]", "null", "OK", `{"error": "a.example.com"}`, `["a.example.com", "b.exa`, "<html>\na.example.com\n</html>",
		"192.0.2.1", "192.0.2.1.", "2001:db8::1", "db.internal", "_a.example.com", "a..example.com", "a.example.com:443",
		"https://a.example.com", "a.example.com/x", "a.example.com b.example.com", "b\xfccher.example.org", "a\x1b.example.com",
		strings.Repeat("a", 64) + ".example.com",
	} {
		if got, err := parseList([]byte(body), isPublic); err == nil {
			t.Errorf("%q: got %+v, want an error", body, got)
		}
	}
}

func FuzzParseList(f *testing.F) {
	f.Add([]byte("a.example.com\nBücher.example.org.\n"))
	f.Add([]byte(`["a.example.com", null]`))
	f.Fuzz(func(t *testing.T, body []byte) {
		l, err := parseList(body, isPublic)
		if err != nil {
			return
		}
		for _, name := range l.names {
			if err := syntax.CheckHostName(name); err != nil {
				t.Errorf("%q: %v", name, err)
			}
		}
		if again, err := parseList([]byte(strings.Join(l.names, "\n")), isPublic); !slices.Equal(again.names, l.names) {
			t.Errorf("%q parses as %q, %v", l.names, again.names, err)
		}
	})
}

func TestRefreshKeepsTheListAfterFailures(t *testing.T) {
	raw := func(response string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			io.WriteString(conn, response)
			conn.Close()
		}
	}
	mux := http.NewServeMux()
	mux.Handle("/moved", http.RedirectHandler("/list", http.StatusFound))
	mux.HandleFunc("/list", func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password == "s3cret" && r.Referer() == "" {
			io.WriteString(w, "a.example.com\n")
		}
	})
	mux.Handle("/loop", http.RedirectHandler("/loop", http.StatusFound))
	mux.Handle("/cut", raw("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\nb.example.com\n"))
	mux.Handle("/garbage", raw("s3cret\r\n\r\n"))
	mux.HandleFunc("/empty", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("/large", func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, maxListBytes+1)) })
	mux.HandleFunc("/many", func(w http.ResponseWriter, _ *http.Request) {
		for i := range maxListedNames + 1 {
			fmt.Fprintf(w, "n%d.example.com\n", i)
		}
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	url := func(path string) string {
		return "http://me:s3cret@" + server.Listener.Addr().String() + path + "?key=s3cret"
	}

	good := hostList{problem: "down"}.refresh(t.Context(), url("/moved"), isPublic)
	if want := (hostList{[]string{"a.example.com"}, true, "", false}); !reflect.DeepEqual(good, want) {
		t.Fatalf("got %+v, want %+v", good, want)
	}
	if first := new(hostList).refresh(t.Context(), url("/empty"), isPublic); first.failed {
		t.Errorf("a list that has always been empty counts as a failure: %s", first.problem)
	}
	for path, problem := range map[string]string{
		"/missing": "status 404",
		"/loop":    "status 302",
		"/cut":     "the response is malformed or incomplete",
		"/garbage": "the response is malformed or incomplete",
		"/empty":   "the list is empty",
		"/large":   "the list is too large (limit 4 MiB)",
		"/many":    "the list has too many names: 8001 (limit 8000)",
	} {
		want := hostList{good.names, true, problem + "; the known names are kept", true}
		if got := good.refresh(t.Context(), url(path), isPublic); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", path, got, want)
		}
	}
}
