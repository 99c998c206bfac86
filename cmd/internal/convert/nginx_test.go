package convert

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
)

const certbotSite = `server {
	server_name shop.example.com www.shop.example.com localhost 192.0.2.1;
	location = /old { return 301 /new; }
	location /static/ { root www; }
	location ~* \.(css|js)$ { root www; }
	location /.git { deny all; }
	location /api/ { proxy_pass http://127.0.0.1:8002; }
	location / { proxy_pass http://127.0.0.1:8001; }
	listen 443 ssl;
	ssl_certificate /etc/letsencrypt/live/shop.example.com/fullchain.pem;
	ssl_certificate_key /etc/letsencrypt/live/shop.example.com/privkey.pem;
}
server {
	if ($host = www.shop.example.com) { return 301 https://$host$request_uri; }
	if ($host = shop.example.com) { return 301 https://$host$request_uri; }
	listen 80;
	server_name shop.example.com www.shop.example.com plain.example.com;
	return 404;
}`

// TestNginxMoveToACME follows docs/guides/acme.md#move-from-certbot with a converted default server.
func TestNginxMoveToACME(t *testing.T) {
	result, resources := mustConvert(t, "a", certbotSite, noFiles)
	if resources.ACME != nil {
		t.Errorf("ACME is enabled without the user's consent:\n%s", result.Document)
	}
	head, section, _ := strings.Cut(string(result.Document), "uncomment the lines below.\n")
	both := head + "\n" + strings.ReplaceAll(section, "# ", "")
	withoutFiles := strings.NewReplacer("cert_file", "#", "key_file", "#", "replace_files", "#").Replace(both)

	for _, text := range []string{both, withoutFiles} {
		resources, problems := config.Parse([]byte(text), func(string) ([]byte, error) {
			return nil, config.ErrStored
		})
		if problems.HasErrors() {
			t.Fatalf("%v\n%s", problems, text)
		}
		want := []string{"shop.example.com", "www.shop.example.com"}
		if got := resources.ACMENames(); !slices.Equal(got, want) {
			t.Errorf("got the names %v, want %v\n%s", got, want, text)
		}
	}
}

func TestNginxCertbotNote(t *testing.T) {
	for dir, want := range map[string]bool{"/etc/letsencrypt/": true, "/etc/ssl/": false} {
		result, _ := mustConvert(t, "a", strings.ReplaceAll(certbotSite, "/etc/letsencrypt/", dir), noFiles)
		if got := strings.Contains(string(result.Document), "acme.md#move-from-certbot"); got != want {
			t.Errorf("%s: has the note: got %t, want %t\n%s", dir, got, want, result.Document)
		}
	}
}

func TestNginxRouteNames(t *testing.T) {
	_, resources := mustConvert(t, "a", certbotSite, noFiles)
	want := strings.Fields(strings.ReplaceAll(`ambiguous-path-400 @-404 @-api @-api-redirect @-css-js
		@-git-403 @-old-redirect @-redirect @-redirect-2 @-root @-static`, "@", "shop.example.com"))
	if got := slices.Sorted(maps.Keys(resources.Routes)); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNginxRouteNameIsNotReserved(t *testing.T) {
	_, resources := mustConvert(t, "a", "server { listen 80; server_name none; root www; }", noFiles)
	if resources.Routes["none-root"] == nil {
		t.Errorf("got the routes %v, want none-root", slices.Sorted(maps.Keys(resources.Routes)))
	}
}

func TestNginxExpires(t *testing.T) {
	const pass = "proxy_pass http://a;"
	const freshPages = "{'*.html': no-cache, '*': max-age=31536000}"
	for _, c := range []struct{ text, want, listed string }{
		{"expires 30d;", "{'*': max-age=2592000}", ""},
		{"expires 1M; location /a/ { }", "{dir: www/a, cache_control: {'*': max-age=2592000}}", ""},
		{"expires +1h30m;", "max-age=5400}", ""},
		{"expires 60;", "max-age=60}", ""},
		{"expires 0;", "max-age=0}", ""},
		{"expires max;", "max-age=315360000}", ""},
		{"expires -1;", "{'*': no-cache}", ""},
		{"expires epoch;", "{'*': no-cache}", ""},
		{"expires 1d; location / { expires off; }", "", ""},
		{"expires 1y; location / { try_files $uri /index.html; } location = /index.html { expires -1; }",
			"spa: true, cache_control: {'*.html': no-cache, '*': max-age=31536000}", ""},
		{`location ~ \.html$ { expires -1; } location ~ ^/docs/ { expires 1y; }`, freshPages, ""},
		{"location /a/ { expires 1y; try_files $uri /index.html; }", freshPages, ""},
		{`location ~ \.js$ { expires 1y; try_files $uri /index.html; }`, freshPages, ""},
		{"location = / { expires 1y; }", freshPages, ""},
		{"index index.htm; location = / { expires 1y; }", "'*.htm': no-cache", ""},
		{`location ~ \.html$ { } location ~ \.js$ { expires 1h; }`, "{'*': max-age=3600}", ""},
		{"location = /index.html { expires 1h; }", "{'*': max-age=3600}", ""},
		{"expires 1h; return 301 /a;", "set: {Cache-Control: max-age=3600}", ""},
		{"expires 1h; return 404;", "", ""},
		{"location / { expires -1; " + pass + " }", "set: {Cache-Control: no-cache}", ""},
		{"location / { expires 1h; " + pass + " }", "", "errors cacheable"},
		{"expires modified 1h;", "", "expires modified 1h"},
		{"expires @15h30m;", "", "expires @15h30m"},
		{"expires $by_type;", "", "expires $by_type"},
		{"location / { if ($http_a) { expires 1h; } }", "", "conditional"},
	} {
		result, _ := mustConvert(t, "a", "server { listen 80; root www; "+c.text+" }", noFiles)
		text := string(result.Document)
		caches := strings.Contains(text, "cache_control:") || strings.Contains(text, "{Cache-Control:")
		if !strings.Contains(text, c.want) || caches != (c.want != "") {
			t.Errorf("%s\ngot\n%s\nwant %q", c.text, text, c.want)
		}
		if got := fmt.Sprint(result.Findings); !strings.Contains(got, c.listed) || c.listed == "" && got != "[]" {
			t.Errorf("%s\ngot the findings %s, want %q", c.text, got, c.listed)
		}
	}
}
