package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestInvalidConfigsAreRejected checks that every problem is reported and that the active revision is
// unchanged.
func TestInvalidConfigsAreRejected(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	good := route("/good", b.port)
	c.mustApply(good)
	before := c.status()
	pair, other := certificate(t), certificate(t)
	c.write("cert.pem", string(pair.ChainPEM))
	c.write("other-key.pem", string(other.KeyPEM))

	for _, test := range []struct {
		name, document string
		want           []string // after "FILE:"
	}{
		{"empty", "", []string{"1: empty config"}},
		{"only comments", "# nothing\n\n", []string{"empty config"}},
		{"binary", "\x7fELF\x02\x01\x01\x00\x00\xff\xfe", []string{"1: "}},
		{"not UTF-8", "server:\n  host: \"caf\xe9\"\n", []string{"2: "}},
		{"not YAML", "server:\n  host: [1,\n  port: }\n", []string{": "}},
		{
			"huge", "server:\n  host: 127.0.0.1\n" + strings.Repeat("# a comment that only makes the document larger\n", 220_000),
			[]string{"10 MiB"},
		},
		{"duplicate keys", "server:\n  port: 1\n  port: 2\n", []string{"3: server: duplicate key \"port\", first on line 2"}},
		{"wrong types", "server:\n  port: high\n  reverse_proxy:\n    - {path: /, port: [1]}\n    - 7\n", []string{
			"2: server.port: ", "4: server.reverse_proxy[0].port: ", "5: server.reverse_proxy[1]: ",
		}},
		{"unknown keys", "server:\n  prot: 8080\n  reverse_proxy:\n    - {paht: /api, hots: localhost, port: 1}\n", []string{
			"2: server.prot: ", "port", "4: server.reverse_proxy[0].paht: ", "path", "4: server.reverse_proxy[0].hots: ", "host",
		}},
		{"missing files", "ssl:\n  enabled: true\n  cert_file: ./nowhere.pem\n  key_file: ./nowhere-key.pem\n", []string{
			"3: ssl.cert_file: ", "4: ssl.key_file: ", "nowhere.pem",
		}},
		{"certificate and key that do not match", "ssl:\n  enabled: true\n  cert_file: ./cert.pem\n  key_file: ./other-key.pem\n", []string{
			"4: ssl.key_file: ", "does not match the certificate",
		}},
		{"an alias bomb", aliasBomb(), []string{"alias"}},
		{"values out of range", "server:\n  port: 70000\n  trusted_proxies: [10.0.0.0/40]\n  reverse_proxy:\n" +
			"    - {path: api, port: 1}\n    - {path: /x, port: 1, health_check: {interval: 5}}\n", []string{
			"2: server.port: ", "3: server.trusted_proxies[0]: ", "5: server.reverse_proxy[0].path: ",
			"6: server.reverse_proxy[1].health_check.interval: ",
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			file := c.write("bad.yaml", test.document)
			for _, command := range []string{"validate", "apply", "diff"} {
				r := c.ctl(command, file).expect(t, 1, test.want...)
				for line := range strings.Lines(r.stdout + r.stderr) {
					if !strings.HasPrefix(line, file+":") {
						t.Errorf("%s: a problem does not begin with FILE:LINE: %s", command, line)
					}
				}
				if strings.Contains(r.stdout+r.stderr, "PRIVATE KEY") {
					t.Errorf("%s prints a private key", command)
				}
			}
		})
	}
	t.Run("unreadable", func(t *testing.T) {
		for _, path := range []string{filepath.Join(c.dir, "nowhere.yaml"), t.TempDir()} {
			for _, command := range []string{"validate", "apply", "diff"} {
				c.ctl(command, path).expect(t, 2, "cannot read the config", path)
			}
		}
	})
	t.Run("problems as JSON", func(t *testing.T) {
		r := c.ctl("validate", "-o", "json", c.write("bad.yaml", "server: {prot: 1}\n")).expect(t, 1)
		out := decode(t, r)
		checkKeys(t, "validate", out, "valid", "problems")
		checkKeys(t, "a problem", first(t, out["problems"]), "line", "path", "message", "warning")
	})

	if after := c.status(); after.Revision != before.Revision || after.Digest != before.Digest || !after.Converged {
		t.Errorf("after the invalid documents the status is %+v, want %+v", after, before)
	}
	if r := c.ctl("get", "config").expect(t, 0); r.stdout != good {
		t.Errorf("the active document is\n%s", r.stdout)
	}
	get(t, client, "http://"+c.nodes[0].listen+"/good/x").received(t)
}

// aliasBomb returns a short config that expands to more values than fit in memory.
func aliasBomb() string {
	var b strings.Builder
	b.WriteString("server: {port: 8080}\na0: &a0 [x, x, x, x, x, x, x, x, x, x]\n")
	for i := range 12 {
		fmt.Fprintf(&b, "a%d: &a%d [%s]\n", i+1, i+1, strings.TrimSuffix(strings.Repeat(fmt.Sprintf("*a%d, ", i), 10), ", "))
	}
	return b.String()
}

// TestValidateWorksOffline validates a file without a control node.
func TestValidateWorksOffline(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	validate := func(file string, want ...string) {
		t.Helper()
		runToEnd(t, command{name: "pyservectl", program: programs.pyservectl, args: []string{"validate", file}, dir: dir}, "").
			expect(t, 0, want...)
	}
	file := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(file, []byte(route("/api", 3000)+"logging: {level: INFO}\nhttp: {static_dir: ./static}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	validate(file, "is valid: 1 route, 1 backend", "logging: warning: ", "http: warning: ")
}
