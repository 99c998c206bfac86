package e2e

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// TestListeners adds a listener to three running nodes. If another program holds the port, the apply fails on
// all nodes.
func TestListeners(t *testing.T) {
	t.Parallel()
	c, further := newCluster(t), map[string][2]string{}
	for _, name := range []string{"n1", "n2", "n3"} {
		plain, internal := local(freePort(t)), local(freePort(t))
		n := c.addNode(name)
		n.flags = []string{"--listen", n.listen + ",http=" + plain + ",internal=" + internal}
		further[name] = [2]string{plain, internal}
		c.start(n)
		c.connected(name)
	}
	authority := certtest.New(t)
	pair := authority.Issue(t, "shop.example.com", "127.0.0.1")
	c.write("cert.pem", string(pair.ChainPEM))
	c.write("key.pem", string(pair.KeyPEM))
	document := func(listeners string) string {
		return fmt.Sprintf(`server:
  host: 127.0.0.1
  port: 443
  http_port: 80
  https_port: 443
  listeners: [%s]
  reverse_proxy:
    - {path: /, respond: {status: 200, body: public}}
ssl: {enabled: true, cert_file: cert.pem, key_file: key.pem}
`, listeners)
	}
	c.mustApply(document(""))
	client := newClient(t, &tls.Config{RootCAs: authority.Pool()}, false)
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	public := func() {
		t.Helper()
		for _, n := range c.nodes {
			if r := get(t, client, "https://"+n.listen+"/"); r.status != 200 || r.body != "public" {
				t.Errorf("%s: %d %q", n.name, r.status, r.body)
			}
			if r := get(t, client, "http://"+further[n.name][0]+"/a?b=c"); r.status != 308 ||
				r.header.Get("Location") != "https://127.0.0.1/a?b=c" {
				t.Errorf("%s: %d, Location %s", n.name, r.status, r.header.Get("Location"))
			}
		}
	}
	public()

	taken, release := hold(t)
	_, port, _ := strings.Cut(taken, ":")
	c.apply(document("{name: other, host: 127.0.0.1, port: "+port+"}")).
		must(t, 1, "server.listeners", "cannot listen on "+taken, "nothing was changed")
	release()

	c.mustApply(strings.Replace(document("{name: internal, port: 8081}"), "ssl:",
		"    - {path: /, respond: {status: 200, body: internal}, listeners: [internal]}\nssl:", 1))
	public()
	for name, addresses := range further {
		if r := get(t, client, "http://"+addresses[1]+"/"); r.body != "internal" {
			t.Errorf("%s: %d %q", name, r.status, r.body)
		}
	}
	c.ctl("get", "listeners").must(t, 0, "main", "internal", further["n2"][1])
	c.ctl("explain", "GET", "http://shop.example.com/x").must(t, 0, "http", "308", "https://shop.example.com/x")
}
