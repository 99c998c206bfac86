package convert

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

// TestEncodedPaths covers paths that must be percent-encoded in a config.
func TestEncodedPaths(t *testing.T) {
	nginx := func(location string) string {
		return "server { listen 80; location " + location + " { proxy_pass http://10.0.0.1; } }"
	}
	traefik := func(rule string) string {
		return fmt.Sprintf("http:\n  routers: {a: {rule: %q, service: s}}\n"+
			"  services: {s: {loadBalancer: {servers: [{url: 'http://10.0.0.1'}]}}}\n", rule)
	}
	haproxy := func(condition string) string {
		return "frontend f\n bind :80\n use_backend b if { " + condition + " }\nbackend b\n server s 10.0.0.1:80\n"
	}
	caddy := func(path string) string { return "example.com {\n reverse_proxy " + path + " 10.0.0.1:80\n}\n" }
	for _, c := range []struct{ text, want string }{
		{nginx(`"/my files/"`), "/my%20files,"},
		{nginx(`= "/say \"hi\""`), "/say%20%22hi%22,"},
		{nginx(`/100%`), "^/100%25,"},
		{nginx(`/a%20b`), "^/a%2520b,"},
		{nginx(`/größe`), "/gr%C3%B6%C3%9Fe,"},
		{nginx(`"/{id}"`), "/%7Bid%7D,"},
		{nginx(`"/a;b"`), "^/a(?:;|%3B)b"},
		{nginx(`/a\\b`), "/a%5Cb,"},
		{nginx(`"/a?b#c"`), "/a%3Fb%23c,"},
		{nginx(`~ "^/my files/\d+$"`), "my%20files/"},
		{nginx(`~ "^/my[ _]files/"`), "%20"},
		{nginx(`~ \.(jpg|größe)$`), "gr%C3%B6%C3%9Fe"},
		{traefik("PathPrefix(`/my files`)"), "^/my%20files\n"},
		{traefik("Path(`/a%2fb`)"), "/a%2Fb\n"},
		{traefik("PathRegexp(`^/größe/`)"), "gr%C3%B6%C3%9Fe/"},
		{haproxy(`path_beg /my\ files/`), "^/my%20files/"},
		{haproxy(`path "/a|b"`), "/a%7Cb"},
		{haproxy(`path_end größe`), "gr%C3%B6%C3%9Fe"},
		{caddy(`"/my files/*"`), "(?i)^/my%20files/\n"},
		{caddy(`/größe`), "(?i)^/gr(?:%C3%B6|%C3%96)(?:%C3%9F|%E1%BA%9E)e$\n"},
	} {
		result, _ := mustConvert(t, "a", c.text, noFiles)
		text := fmt.Sprint(string(result.Document), unnamedRoutes(t, result.Document))
		if document := strings.NewReplacer("'", "", `"`, "").Replace(text); !strings.Contains(document, c.want) {
			t.Errorf("%s\nno path %s in\n%s", c.text, c.want, result.Document)
		}
	}
}

func TestEncodedRegexInAnyCase(t *testing.T) {
	pattern, err := model.Decoded.Regex("(?i)^/größe ö+$")
	if err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]bool{
		"/gr%C3%B6%C3%9Fe%20%C3%B6": true, "/GR%C3%96%C3%9FE%20%C3%96%C3%B6": true, "/gr%C3%A4%C3%9Fe%20%C3%B6": false,
	} {
		if got := regexp.MustCompile(pattern.String()).MatchString(path); got != want {
			t.Errorf("%s matches %s: got %t, want %t", pattern, path, got, want)
		}
	}
}
