package source

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSiteMustNotContainSecrets(t *testing.T) {
	const (
		files   = "server: {reverse_proxy: [{path: /, files: {dir: dist}}, "
		context = "endpoints: [a:1]\r\nkey: |\r\n    -----BEGIN EC PRIVATE KEY-----\r\n"
	)
	for _, c := range []struct {
		config string
		more   []string // names and contents
		want   string   // empty if the config is valid
	}{
		{config: "server: {reverse_proxy: [{path: /, files: {dir: .}}]}", want: `"main.yaml" is the config`},
		{"include: [dist/more.yaml]\n" + files + "]}", []string{"dist/more.yaml", "server: {port: 1}"},
			`"more.yaml" is the config`},
		{files + "{path: /a, request_headers: {set: {X-Key: {file: token}}}}]}", []string{"token", "abc", "dist/copy.txt", "abc"},
			`"copy.txt" is a secret file`},
		{files + "]}", []string{"dist/ci", context + strings.Repeat("A", 600)}, `"ci" is a context`},
		{files + "{path: /a, error_pages: {404: dist/index.html}, respond: {body: {file: dist/a.txt}}}]}",
			[]string{"dist/a.txt", "a"}, ""},
		{"server: {reverse_proxy: [{path: /, files: {dir: missing}}]}", nil, `"missing" cannot be read: no such file`},
		{"server: {serve_static: true, reverse_proxy: [{path: /a}]}", nil, ""}, // the default static_dir may be missing
		{"server: {serve_static: true, static_dir: dist}", nil, ""},
		{"server: {static_dir: dist}", nil, "server.serve_static"},
	} {
		dir := t.TempDir()
		all := append(c.more, "main.yaml", c.config, "dist/index.html", "<p>home")
		for i := 0; i < len(all); i += 2 {
			path := filepath.Join(dir, all[i])
			err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(all[i+1]), 0o600))
			if err != nil {
				t.Fatal(err)
			}
		}
		loaded, err := Load([]string{filepath.Join(dir, "main.yaml")}, Options{})
		if err != nil {
			t.Fatal(err)
		}
		resources, problems := loaded.Parse(loaded.ReadFile)
		var got string
		for _, p := range problems {
			got += p.String() + "\n"
		}
		if (resources != nil) != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got valid %v with %q, want %q", c.config, resources != nil, got, c.want)
		}
	}
}
