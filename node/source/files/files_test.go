package files_test

import (
	"compress/gzip"
	"errors"
	"io"
	"log/slog"
	"mime"
	"mime/multipart"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/source/files"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

var large = strings.Repeat("0123456789abcdef", 1<<18)

var content = map[string]string{
	"index.html": "home", "docs/index.html": "docs", "bare/a.txt": "0123456789", "empty.txt": "", "A b@é.PNG": "image",
	"app.js": "plain", "app.js.br": "brotli", "app.js.gz": "gzip", "assets/a.css": "css", "large.txt": large,
	".env": "secret", ".well-known/a.txt": "known", "@private/a.txt": "private",
}

func writeTree(t *testing.T, content map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range content {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func newLibrary(t *testing.T, o files.Options) *files.Library {
	l := files.NewLibrary(o, slog.New(slog.DiscardHandler))
	t.Cleanup(l.Close)
	return l
}

func upload(t *testing.T, store *sitestore.Store, content map[string]string) string {
	t.Helper()
	d, err := site.Scan(writeTree(t, content))
	if err == nil {
		err = store.Import(d)
	}
	if err != nil {
		t.Fatal(err)
	}
	return string(d.Manifest.ID())
}

func route(t *testing.T, l *files.Library, path string, settings *resourcev1.Files) proxytest.Site {
	t.Helper()
	s := proxytest.To(path)
	settings.Index, s.Route.Files = "index.html", settings
	var err error
	if s.FileSource, err = l.Compile(s.Route); err != nil {
		t.Fatal(err)
	}
	return s
}

// eachKind runs a test with content as an uploaded site and as a node_dir.
func eachKind(t *testing.T, test func(t *testing.T, at func(path string, settings *resourcev1.Files) proxytest.Site)) {
	t.Run("dir", func(t *testing.T) {
		store := sitestore.New(t.TempDir())
		l, id := newLibrary(t, files.Options{Store: store}), upload(t, store, content)
		test(t, func(path string, s *resourcev1.Files) proxytest.Site { s.Site = id; return route(t, l, path, s) })
	})
	t.Run("node_dir", func(t *testing.T) {
		dir := writeTree(t, content)
		l := newLibrary(t, files.Options{Allowed: []string{filepath.Dir(dir)}})
		test(t, func(path string, s *resourcev1.Files) proxytest.Site { s.NodeDir = dir; return route(t, l, path, s) })
	})
}

// expect sends "METHOD TARGET" with headers, and checks that the raw response contains each "|"-separated part of want.
func expect(t *testing.T, p *proxytest.Proxy, request, headers, want string) string {
	t.Helper()
	if headers != "" {
		headers += "\r\n"
	}
	got := p.RoundTrip(t, request+" HTTP/1.1\r\nHost: a\r\nConnection: close\r\n"+headers+"\r\n")
	for part := range strings.SplitSeq(want, "|") {
		if text, absent := strings.CutPrefix(part, "!"); strings.Contains(got, text) == absent {
			t.Errorf("%s with %q: want %q in\n%.500s", request, headers, part, got)
		}
	}
	return got
}

func TestServe(t *testing.T) {
	eachKind(t, func(t *testing.T, at func(string, *resourcev1.Files) proxytest.Site) {
		denied := proxytest.To("/@private")
		denied.Route.Respond = &resourcev1.Respond{Status: 403}
		p := proxytest.Start(t, denied, at("/spa", &resourcev1.Files{Spa: true}), at("/", &resourcev1.Files{
			CacheControl: []*resourcev1.CacheControlRule{
				{Pattern: "/assets/*", Value: "immutable"}, {Pattern: "*.css", Value: "no"},
			},
		}))
		const page = "Accept: text/html,*/*"
		for _, c := range [][3]string{
			{"GET /", "", " 200 |text/html; charset=utf-8|Cache-Control: no-cache|\nhome"},
			{"HEAD /", "", " 200 |Content-Length: 4|!home"},
			{"POST /", "Content-Length: 0", " 405 |Allow: GET, HEAD"},
			{"GET /docs?a=b", "", " 301 |Location: /docs/?a=b\r"},
			{"GET //docs", "", " 301 |Location: /docs/\r"},
			{"GET /docs/", "", " 200 |\ndocs"},
			{"GET /bare/", "", " 404 "},
			{"GET /bare/a.txt/", "", " 404 "},
			{"GET /bare%2Fa.txt", "", " 404 "},
			{"GET /bare/a.txt%00", "", " 404 "},
			{"GET /empty.txt", "", " 200 |Content-Length: 0"},
			{"GET /A%20b%40%C3%A9.PNG", "", " 200 |image/png|!Cache-Control"},
			{"GET /assets/a.css", "", " 200 |text/css|Cache-Control: immutable"},
			{"GET /.env", "", " 404 "},
			{"GET /%2eenv", "", " 404 "},
			{"GET /.well-known/a.txt", "", " 200 "},
			{"GET /%40private/a.txt", "", " 400 |!private"},
			{"GET //@private/a.txt", "", " 400 "},
			{"GET /app.js", "", " 200 |Vary: Accept-Encoding|!Content-Encoding|\nplain"},
			{"GET /app.js", "Accept-Encoding: gzip, br, zstd", "text/javascript|Content-Encoding: br|\nbrotli"},
			{"GET /app.js", "Accept-Encoding: gzip, br;q=0.5", "Content-Encoding: gzip|\ngzip"},
			{"GET /app.js", "Accept-Encoding: zstd", "!Content-Encoding|\nplain"},
			{"GET /app.js", "Accept-Encoding: br\r\nRange: bytes=1-", " 206 |!Content-Encoding|\nlain"},
			{"GET /bare/a.txt", "Range: bytes=2-4", " 206 |Content-Range: bytes 2-4/10|Content-Length: 3|\n234"},
			{"GET /bare/a.txt", "Range: bytes=10-", " 416 |Content-Range: bytes */10"},
			{"GET /bare/a.txt", "Range: bytes=2-4\r\nIf-Range: \"old\"", " 200 "},
			{"GET /bare/a.txt", `If-None-Match: "x", W/"84d89877f0d4041efb6bf91a16f0248f"`, " 304 |ETag|!Content-Length"},
			{"GET /bare/a.txt", `If-Match: W/"84d89877f0d4041efb6bf91a16f0248f"`, " 412 "},
			{"GET /missing", page, " 404 "},
			{"GET /spa", "", " 301 |Location: /spa/\r"},
			{"GET /spa/users/j.doe", page, " 200 |no-cache|Vary: Accept|\nhome"},
			{"GET /spa/blob/main.js", "Sec-Fetch-Mode: navigate", " 200 |\nhome"},
			{"GET /spa/missing.js", page, " 404 "},
			{"GET /spa/users", "Accept: */*", " 404 "},
			{"POST /spa/users", page, " 404 "},
		} {
			expect(t, p, c[0], c[1], c[2])
		}
	})
}

func TestLargeFile(t *testing.T) {
	eachKind(t, func(t *testing.T, at func(string, *resourcev1.Files) proxytest.Site) {
		s := at("/", &resourcev1.Files{})
		s.Route.Compression = &resourcev1.Compression{Algorithms: []resourcev1.Coding{resourcev1.Coding_CODING_GZIP}}
		plain := &http.Client{Transport: &http.Transport{DisableCompression: true}}
		defer plain.CloseIdleConnections()
		_, secure, secureURL := proxytest.StartHTTP2(t, s)
		for url, c := range map[string]*http.Client{proxytest.Start(t, s).URL(""): plain, secureURL: secure} {
			url += "/large.txt"
			if _, body := proxytest.Get(t, c, url, "Accept-Encoding", "identity"); body != large {
				t.Errorf("%s: got %d bytes, want the %d of the file", url, len(body), len(large))
			}
			if _, body := proxytest.Get(t, c, url, "Range", "bytes=5-100004"); body != large[5:100005] {
				t.Errorf("%s: got a wrong range of %d bytes", url, len(body))
			}
			r, body := proxytest.Get(t, c, url, "Range", "bytes=1-2,-70000")
			_, parameters, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
			parts := multipart.NewReader(strings.NewReader(body), parameters["boundary"])
			for _, want := range []string{"12", large[len(large)-70000:]} {
				part, err := parts.NextPart()
				if err != nil {
					t.Fatal(err)
				}
				if got, _ := io.ReadAll(part); string(got) != want {
					t.Errorf("%s: got a wrong part of %d bytes, want %d", url, len(got), len(want))
				}
			}
			r, body = proxytest.Get(t, c, url, "Accept-Encoding", "gzip")
			z, err := gzip.NewReader(strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			if got, _ := io.ReadAll(z); string(got) != large {
				t.Errorf("%s: got %d decompressed bytes, want %d", url, len(got), len(large))
			}
			tag := r.Header.Get("ETag")
			if r, _ = proxytest.Get(t, c, url, "Accept-Encoding", "gzip", "If-None-Match", tag); r.StatusCode != 304 ||
				r.Header.Get("ETag") != tag {
				t.Errorf("%s: revalidation got %d with %s, want 304 with %s", url, r.StatusCode, r.Header.Get("ETag"), tag)
			}
		}
	})
}

func TestNodeDirIsConfined(t *testing.T) {
	top := writeTree(t, map[string]string{"secret": "x", "www2/a": "x", "www/other/a": "x", "www/r1/a": "one", "www/r2/a": "two"})
	www := filepath.Join(top, "www")
	for name, target := range map[string]string{
		"r1/out": "../../secret", "r1/absolute": top + "/secret", "r1/side": "../other", "r1/in": "a", "up": "..",
		"current": www + "/r1", "next": "r2",
	} {
		if err := os.Symlink(target, filepath.Join(www, name)); err != nil {
			t.Fatal(err)
		}
	}
	if err := syscall.Mkfifo(www+"/r1/pipe", 0o600); err != nil {
		t.Fatal(err)
	}
	l := newLibrary(t, files.Options{Allowed: []string{www}})
	for _, dir := range []string{top, www + "2", www + "/up", www + "/up/www2"} {
		_, err := l.Compile(&resourcev1.Route{Files: &resourcev1.Files{NodeDir: dir}})
		if err == nil || !strings.Contains(err.Error(), "--allow-files") {
			t.Errorf("node_dir %s: got %v, want an error that names --allow-files", dir, err)
		}
	}
	p := proxytest.Start(t, route(t, l, "/", &resourcev1.Files{NodeDir: www + "/current"}))
	for _, path := range []string{"/out", "/absolute", "/side/a", "/pipe"} {
		expect(t, p, "GET "+path, "", " 404 ")
	}
	expect(t, p, "GET /in", "", " 200 |\none")
	if err := os.Rename(www+"/next", www+"/current"); err != nil {
		t.Fatal(err)
	}
	tag := proxytest.Fields(expect(t, p, "GET /a", "", "\ntwo"), "ETag")[0]
	later := time.Now().Add(time.Hour)
	if err := errors.Join(os.WriteFile(www+"/r2/a", []byte("new"), 0o600), os.Chtimes(www+"/r2/a", later, later)); err != nil {
		t.Fatal(err)
	}
	expect(t, p, "GET /a", "If-None-Match: "+tag, " 200 |\nnew")
}
