package configsource

import (
	"os"
	"testing"
)

// Whatever the config reads must change its digest, and nothing else.
func TestConfigDigest(t *testing.T) {
	t.Chdir(t.TempDir())
	write := func(name, text string) {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir("site", 0o700); err != nil {
		t.Fatal(err)
	}
	write("site/index.html", "page 1")
	write("secret", "one")
	t.Setenv("TOKEN", "one")
	write("config.yaml", `variables: {PORT: 3000}
server:
  reverse_proxy:
    - {path: /, files: ./site}
    - {path: /api, port: "${PORT}", request_headers: {set: {A: {file: ./secret}, B: {env: TOKEN}}}}
`)
	source := Source{Main: "config.yaml"}
	digest := func() string {
		c, err := source.LoadValid()
		if err != nil {
			t.Fatal(err)
		}
		return c.Digest()
	}
	for name, change := range map[string]func(){
		"site":        func() { write("site/index.html", "page 2") },
		"secret file": func() { write("secret", "two") },
		"environment": func() { t.Setenv("TOKEN", "two") },
		"variable":    func() { source.Vars = []string{"PORT=3001"} },
	} {
		before := digest()
		if change(); digest() == before {
			t.Errorf("changing the %s did not change the digest", name)
		}
	}
	before := digest()
	if write("site/index.html", "page 2"); digest() != before {
		t.Error("rewriting a file with the same content changed the digest")
	}
}
