package quickconfig

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config"
)

// pairs returns the options for "FROM TO FROM TO ...".
func pairs(t *testing.T, text string) Options {
	o := Options{Dir: filepath.Join(t.TempDir(), "data")}
	for i, word := range strings.Fields(text) {
		if i%2 == 0 {
			o.From = append(o.From, word)
		} else {
			o.To = append(o.To, word)
		}
	}
	return o
}

func TestLocalCA(t *testing.T) {
	o := pairs(t, "wiki.internal 3000 https://10.0.0.1 3000 shop.example.com 3000")
	o.LocalCA = true
	c, err := New(o, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r, problems := config.Parse(c.Data, os.ReadFile)
	if len(problems) > 0 || strings.Join(r.LocalNames(), " ") != "10.0.0.1 wiki.internal" || r.ACME == nil {
		t.Errorf("problems %v in:\n%s", problems, c.Data)
	}
	if _, err := os.Stat(o.Dir); err == nil {
		t.Error("the data directory was created")
	}

	o.From[0] = "wiki" // outside the CA's name constraints
	if c, err = New(o, time.Now()); err != nil || len(c.SelfSigned) != 1 || c.SelfSigned["wiki"] == "" {
		t.Errorf("got %+v, %v; want a self-signed certificate for wiki", c, err)
	}
}

func TestConfig(t *testing.T) {
	const delay = " timeouts: {shutdown_delay: 0s} reverse_proxy: "
	for flags, want := range map[string]string{
		":8080 3000": "server: port: 8080" + delay + "- path: / backends: ['127.0.0.1:3000']",
		"127.0.0.1:8080 :3000 127.0.0.1:8080 https://b.internal": "server: host: 127.0.0.1 port: 8080" + delay +
			"- path: / backends: ['127.0.0.1:3000', 'https://b.internal']",
		"http://a.test/ app:80": "server: port: 80" + delay + "- path: / hosts: [a.test] preserve_host: true backends: ['app:80']",
		"Shop.Example.com. app:80": "server: port: 443 http_port: 80" + delay +
			"- path: / hosts: [shop.example.com] preserve_host: true backends: ['app:80'] ssl: enabled: true acme: {}",
		"localhost:8443 app:80": "server: port: 8443" + delay + "- path: / hosts: [localhost] preserve_host: true backends: ['app:80'] " +
			"ssl: enabled: true certificates: - cert_file: DIR/self-signed/localhost.crt key_file: DIR/self-signed/localhost.key",
		":8080 a:1 http://b.example.com b:1 c.example.com c:1": "server: port: 443 http_port: 80 listeners: - name: port-8080 port: 8080" +
			delay + "- path: / listeners: [port-8080] backends: ['a:1'] " +
			"- path: / hosts: [b.example.com] listeners: [http] preserve_host: true backends: ['b:1'] " +
			"- path: / hosts: [c.example.com] preserve_host: true backends: ['c:1'] ssl: enabled: true acme: {}",
	} {
		o := pairs(t, flags)
		c, err := New(o, time.Now())
		if err != nil {
			t.Errorf("%s: %v", flags, err)
			continue
		}
		if got := strings.Join(strings.Fields(strings.ReplaceAll(string(c.Data), o.Dir, "DIR")), " "); got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", flags, got, want)
		}
		if _, problems := config.Parse(c.Data, os.ReadFile); len(problems) > 0 {
			t.Errorf("%s: %v", flags, problems)
		}
		if _, err := os.Stat(o.Dir); (err == nil) != (len(c.SelfSigned) > 0) {
			t.Errorf("%s: the data directory must exist only for self-signed certificates: %v", flags, err)
		}
	}
}

func TestErrors(t *testing.T) {
	for flags, want := range map[string]string{
		"a.example.com":                       "each --from requires one --to",
		"8080 a:1":                            "write a port as :8080",
		":70000 a:1":                          "between 1 and 65535",
		"ftp://a.example.com a:1":             "expected a name",
		"a.example.com/api a:1":               "paths require a config file",
		"*.example.com a:1":                   "wildcards require a config file",
		"https://:8443 a:1":                   "HTTPS requires a name",
		"a..test a:1":                         `--from "a..test"`,
		":8443 a:1 localhost:8443 a:1":        "port 8443 cannot have two protocols",
		"a.example.com:80 a:1":                "port 80 cannot have two protocols",
		":8080 http://127.0.0.1:3000/a/path/": "invalid --to",
	} {
		if _, err := New(pairs(t, flags), time.Now()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", flags, err, want)
		}
	}
}

func TestSelfSignedCertificateIsKept(t *testing.T) {
	for _, host := range []string{"app.test", "10.0.0.1", "::1"} {
		dir, now := t.TempDir(), time.Now()
		serial := func(at time.Time) string {
			certFile, keyFile, err := ensureSelfSigned(dir, host, at)
			if err != nil {
				t.Fatal(err)
			}
			pair, err := tls.LoadX509KeyPair(certFile, keyFile)
			if err != nil {
				t.Fatal(err)
			}
			if err := pair.Leaf.VerifyHostname(host); err != nil {
				t.Error(err)
			}
			return pair.Leaf.SerialNumber.String()
		}
		if first := serial(now); serial(now.AddDate(1, 0, 0)) != first || serial(now.AddDate(2, 0, 0)) == first {
			t.Errorf("%s: want the same certificate after one year, and another after two", host)
		}
	}
}

func FuzzParseAddress(f *testing.F) {
	for _, seed := range []string{":8080", "https://[::1]:8443", "a.example.com", "http://a/../b", "..", "%2e%2e"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		a, err := parseAddress(text)
		if err == nil && (a.Port < 1 || a.Port > 65535 || a.SSL && a.host == "" || strings.ContainsAny(a.host, `/\`)) {
			t.Errorf("%q: got %+v", text, a)
		}
	})
}

func TestEditableConfigHasDefaults(t *testing.T) {
	const head = "timeouts: {shutdown_delay: 0s} rollout: {strategy: safe} "
	const defaults = "defaults: preserve_host: true strip_path: false "
	for flags, want := range map[string]string{
		":8080 a:1":         head + "reverse_proxy: - path: / backends: ['a:1']",
		"http://a.test a:1": head + defaults + "reverse_proxy: - path: / hosts: [a.test] backends: ['a:1']",
		"http://a.test a:1 :80 b:1": head + defaults + "reverse_proxy: - path: / hosts: [a.test] backends: ['a:1'] " +
			"- path: / preserve_host: false backends: ['b:1']",
	} {
		o := pairs(t, flags)
		o.Editable = true
		c, err := New(o, time.Now())
		if err != nil {
			t.Fatalf("%s: %v", flags, err)
		}
		if got := strings.Join(strings.Fields(string(c.Data)), " "); !strings.HasSuffix(got, want) {
			t.Errorf("%s:\ngot  %s\nwant … %s", flags, got, want)
		}
	}
}

func TestFingerprintDependsOnlyOnTheFlags(t *testing.T) {
	fingerprint := func(flags string) string {
		c, err := New(pairs(t, flags), time.Now()) // in a new directory
		if err != nil {
			t.Fatal(err)
		}
		return Fingerprint(c.Data)
	}
	first := fingerprint("a.test 3000")
	if got := fingerprint("a.test :3000"); got != first {
		t.Errorf("fingerprint of equivalent flags = %s, want %s", got, first)
	}
	if fingerprint("a.test 3001") == first {
		t.Error("another backend has the same fingerprint")
	}
}
