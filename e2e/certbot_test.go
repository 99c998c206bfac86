package e2e

import (
	"context"
	"crypto/x509"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/pebble"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// TestMoveFromFilesToACME follows docs/guides/acme.md#move-from-certbot, with an order that fails at first.
func TestMoveFromFilesToACME(t *testing.T) {
	const host = "shop.example.com"
	port := freePort(t)
	authority := pebble.Start(t, pebble.Options{TLSPort: port})
	authority.SetAddress(host, "127.0.0.9")
	c, b := newCluster(t), newBackend(t, "backend")
	c.startPublicNodes(port)

	pair := certtest.New(t).Issue(t, host)
	files := fmt.Sprintf("ssl: {cert_file: %q, key_file: %q, ",
		c.write("shop.pem", string(pair.ChainPEM)), c.write("shop.key", string(pair.KeyPEM)))
	both := acmeDocument(authority, b, "challenge: tls-alpn-01, replace_files: true, hosts: ["+host+"]", host)
	c.mustApply(strings.Replace(both, "ssl: {", files, 1))

	roots := authority.Issuers().Clone()
	roots.AddCert(pair.TLS.Leaf)
	stop := c.keepHandshaking(roots, host)
	defer stop()

	eventually(t, "the failed order is reported", func() string {
		return c.ctl("status", "--strict").problem(0, []string{"could not be issued"})
	})
	authority.SetAddress(host, "127.0.0.2")
	c.ctl("certificate", "renew", host).must(t, 0)
	c.haveCertificates(authority.Issuers(), host)

	orders := authority.Orders()
	c.mustApply(acmeDocument(authority, b, "challenge: tls-alpn-01", host))
	c.haveCertificates(authority.Issuers(), host)
	if got := authority.Orders(); got != orders {
		t.Errorf("removing the files caused %d orders", got-orders)
	}
}

// keepHandshaking connects to the nodes in turn until stop is called. A failed handshake fails the test.
func (c *cluster) keepHandshaking(roots *x509.CertPool, host string) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	addresses := c.listens()
	var client sync.WaitGroup
	client.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if _, err := handshake(ctx, addresses[i%len(addresses)], host, roots); err != nil &&
				ctx.Err() == nil {
				c.t.Errorf("handshake %d: %v", i, err)
				return
			}
		}
	})
	return func() {
		cancel()
		client.Wait()
	}
}
