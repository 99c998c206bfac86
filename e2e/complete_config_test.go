package e2e

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// TestCompleteConfigOfTheManual serves the first config in docs/guides/applications.md, with certificate
// files instead of ACME.
func TestCompleteConfigOfTheManual(t *testing.T) {
	t.Parallel()
	m, ca := newRunDir(t), certtest.New(t)
	shop, blog := newBackend(t, "Checkout"), newBackend(t, "blog")
	config := strings.NewReplacer(
		"127.0.0.1:3000", shop.address(),
		"127.0.0.1:3001", blog.address(),
		"http_port: 80", fmt.Sprint("host: 127.0.0.1\n  http_port: ", freePort(t)),
		"acme: {email: ops@example.com}", "cert_file: cert.pem\n  key_file: key.pem",
	).Replace(docstest.Read(t, "../docs/guides/applications.md").Blocks()[0].Text)

	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	if err != nil {
		t.Fatal(err)
	}
	pair := ca.Issue(t, "example.com", "*.example.com")
	m.write("cert.pem", string(pair.ChainPEM))
	m.write("key.pem", string(pair.KeyPEM))
	m.write("htpasswd", "ann:"+string(hash)+"\n")
	writeFiles(t, filepath.Join(m.dir, "static"), "site.css", "body {}")
	m.write("config.yaml", config)
	m.start("config.yaml")
	statusIn(t, m.dir, 0)
	ctlIn(t, m.dir, "test").must(t, 0, "5 assertions passed")

	client := newClient(t, &tls.Config{RootCAs: ca.Pool()}, true)
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", m.listen)
	}
	password := "Basic " + base64.StdEncoding.EncodeToString([]byte("ann:secret"))
	for _, want := range []receivedRequest{
		{Backend: shop.name, Host: "www.example.com", URI: "/cart"},
		{Backend: shop.name, Host: "www.example.com", URI: "/admin/users"},
		{Backend: blog.name, Host: "blog.example.com", URI: "/admin"},
	} {
		url := "https://" + want.Host + want.URI
		got := get(t, client, url, "Authorization", password).received(t)
		if got.Backend != want.Backend {
			t.Errorf("%s: backend = %s, want %s", url, got.Backend, want.Backend)
		}
		if received := "https://" + got.Host + got.URI; received != url {
			t.Errorf("%s: the backend received %s", url, received)
		}
	}

	location := get(t, client, "https://example.com/cart?item=7").header.Get("Location")
	if want := "https://www.example.com/cart?item=7"; location != want {
		t.Errorf("Location = %q, want %q", location, want)
	}

	m.write("config.yaml", strings.Replace(config, "auth:", "# auth:", 1))
	m.runReload().expect(t, 1, "1 assertion failed")
}
