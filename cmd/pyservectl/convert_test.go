package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

func TestConvert(t *testing.T) {
	folder := t.TempDir()
	write := func(name, text string) string {
		t.Helper()
		path := filepath.Join(folder, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	const site = "server { listen 80 default_server; location / { proxy_pass http://10.0.0.1:3000; %s } }"
	write("conf.d/site.conf", strings.Replace(site, "%s", "", 1))
	plain := write("nginx.conf", "http { include /etc/nginx/conf.d/site.conf; }")

	out, errs, err := run(t, "", "convert", plain)
	if err != nil || !strings.Contains(out, "10.0.0.1") || !strings.Contains(errs, "1 route") {
		t.Errorf("%v: %s%s", err, out, errs)
	}
	if _, problems, err := run(t, out, "validate", "-"); err != nil {
		t.Errorf("the written configuration is invalid: %s", problems)
	}

	out, errs, err = run(t, strings.Replace(site, "%s", "\nproxy_cache x;", 1), "convert", "-")
	if !errors.Is(err, report.ErrNegative) || !strings.Contains(errs, "standard input:2: proxy_cache x: ") ||
		!strings.Contains(out, ":2: proxy_cache x: ") {
		t.Errorf("%v: %s%s", err, out, errs)
	}

	certbot := "server { listen 443 ssl; ssl_certificate /etc/letsencrypt/a; ssl_certificate_key b; }"
	if _, errs, err = run(t, certbot, "convert", "-"); err != nil || !strings.Contains(errs, "note: Certbot") {
		t.Errorf("with certbot's files: got %v and %q, want success and a note", err, errs)
	}

	wide := "\xff\xfe" // UTF-16, as PowerShell redirects output
	for _, c := range strings.ReplaceAll(strings.Replace(site, "%s", "", 1), "; ", ";\r") {
		wide += string([]byte{byte(c), 0})
	}
	if out, errs, err = run(t, wide, "convert", "-"); err != nil || !strings.Contains(out, "10.0.0.1") {
		t.Errorf("%v: %s%s", err, out, errs)
	}

	for _, args := range [][]string{{"convert", filepath.Join(folder, "none")}, {"convert", write("a.txt", "hello")},
		{"convert", "--from", "apache", plain}, {"convert"}} {
		if _, _, err := run(t, "", args...); err == nil || errors.Is(err, report.ErrNegative) {
			t.Errorf("%v: the error is %v, want one for exit code 2", args, err)
		}
	}
}

func TestConvertIncludes(t *testing.T) {
	folder := t.TempDir()
	file := filepath.Join(folder, "nginx.conf")
	if got, want := includePaths(file, "/etc/nginx/a")[0], filepath.Join(folder, "a"); got != want {
		t.Errorf("the first path is %s, want %s", got, want)
	}
	included := includeResolver(file)
	for _, name := range []string{"site", ".site.swp"} {
		if err := os.WriteFile(filepath.Join(folder, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, pattern := range []string{"*", ".site.*"} {
		if files, err := included(pattern); len(files) != 1 {
			t.Errorf("%s: got %v, %v, want one file", pattern, files, err)
		}
	}
	if err := os.Symlink(filepath.Join(folder, "gone"), filepath.Join(folder, "link")); err != nil {
		t.Fatal(err)
	}
	if files, err := included("*"); err == nil {
		t.Errorf("with a broken link: got %v, %v, want an error", files, err)
	}
}
