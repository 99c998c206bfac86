package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/pebble"
)

// startPublicNodes starts three nodes that listen on the same port of 127.0.0.2, 127.0.0.3 and 127.0.0.4,
// because an ACME server always connects to one port.
func (c *cluster) startPublicNodes(port int) {
	c.t.Helper()
	for i := range 3 {
		n := c.addNode(fmt.Sprintf("n%d", i+1))
		n.listen = fmt.Sprintf("127.0.0.%d:%d", i+2, port)
		c.start(n)
	}
	for _, n := range c.nodes {
		c.connected(n.name)
	}
}

// acmeDocument returns a config that obtains its certificates from the ACME server.
func acmeDocument(a *pebble.Authority, b *backend, settings string, hosts ...string) string {
	return fmt.Sprintf("server: {port: 8443, reverse_proxy: [{path: /, hosts: [%s], host: 127.0.0.1, port: %d}]}\n"+
		"ssl: {enabled: true, acme: {directory: %q, ca_file: %q, %s}}\n",
		strings.Join(hosts, ", "), b.port, a.Directory, a.CAFile, settings)
}

// handshake connects to a node like a browser that trusts the test CA.
func handshake(ctx context.Context, address, host string, roots *x509.CertPool) (*x509.Certificate, error) {
	dialer := tls.Dialer{NetDialer: &net.Dialer{}, Config: &tls.Config{ServerName: host, RootCAs: roots}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.(*tls.Conn).ConnectionState().PeerCertificates[0], nil
}

// haveCertificates waits until every node serves a valid certificate for every name.
func (c *cluster) haveCertificates(roots *x509.CertPool, hosts ...string) {
	c.t.Helper()
	for _, n := range c.nodes {
		for _, host := range hosts {
			eventually(c.t, n.name+" has a certificate for "+host, func() string {
				if _, err := handshake(c.t.Context(), n.listen, host, roots); err != nil {
					return err.Error()
				}
				return ""
			})
		}
	}
}

func TestCertificatesArriveAlthoughTheLeaderDies(t *testing.T) {
	port := freePort(t)
	authority := pebble.Start(t, pebble.Options{TLSPort: port, Environment: []string{"PEBBLE_VA_NOSLEEP=0", "PEBBLE_VA_SLEEPTIME=3"}})
	c := newCluster(t)
	others := []*daemon{c.addControl("second", c.control), c.addControl("third", c.control)}
	c.controlsShow("control", "second", "third")
	c.elect(c.control, others...)
	c.startPublicNodes(port)
	hosts := []string{"a.example.com", "b.example.com", "c.example.com"}
	for i, host := range hosts {
		authority.SetAddress(host, fmt.Sprintf("127.0.0.%d", i+2))
	}
	c.mustApply(acmeDocument(authority, newBackend(t, "backend"), "challenge: tls-alpn-01", hosts...))

	// The leader fetches an order's authorization only after storing the order.
	eventually(t, "all orders are stored", func() string {
		if log := authority.Log(); strings.Count(log, "POST /authZ/") < len(hosts) {
			return "got: " + tail(log)
		}
		return ""
	})
	c.control.kill()
	c.leads(others...)
	c.haveCertificates(authority.Issuers(), hosts...)
	if orders := authority.Orders(); orders != len(hosts) {
		t.Errorf("%d orders for %d names", orders, len(hosts))
	}
}

func TestRenewalUnderLoad(t *testing.T) {
	port := freePort(t)
	authority := pebble.Start(t, pebble.Options{TLSPort: port, Profiles: map[string]time.Duration{"brief": 45 * time.Second}})
	authority.SetAddress("shop.example.com", "127.0.0.2")
	c := newCluster(t)
	c.startPublicNodes(port)
	c.mustApply(acmeDocument(authority, newBackend(t, "backend"), "challenge: tls-alpn-01, profile: brief", "shop.example.com"))
	before := c.status()
	roots := authority.Issuers()
	c.haveCertificates(roots, "shop.example.com")

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var clients sync.WaitGroup
	var handshakes atomic.Int64
	var mu sync.Mutex
	serials := map[string]map[string]bool{} // by node
	for _, n := range c.nodes {
		serials[n.name] = map[string]bool{}
		clients.Go(func() {
			for ctx.Err() == nil {
				leaf, err := handshake(ctx, n.listen, "shop.example.com", roots)
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					t.Errorf("%s: %v", n.name, err)
					return
				}
				handshakes.Add(1)
				mu.Lock()
				serials[n.name][leaf.SerialNumber.String()] = true
				mu.Unlock()
			}
		})
	}
	timeout, tick := time.NewTimer(2*time.Minute), time.NewTicker(pollEvery)
	defer timeout.Stop()
	defer tick.Stop()
	for renewed := false; !renewed; {
		select {
		case <-tick.C:
		case <-timeout.C:
			t.Fatal("no renewal on all nodes")
		}
		mu.Lock()
		renewed = true
		for _, seen := range serials {
			renewed = renewed && len(seen) > 1
		}
		mu.Unlock()
	}
	stop()
	clients.Wait()
	t.Logf("%d handshakes during a renewal", handshakes.Load())
	if after := c.status(); after.Revision != before.Revision || !after.Converged {
		t.Errorf("the renewal changed the revision from %d to %d", before.Revision, after.Revision)
	}
}

// hookVariable makes the test binary act as a --dns-hook program. It holds the challenge server's address.
const hookVariable = "E2E_DNS_HOOK"

// dnsHook writes a program that updates the test CA's DNS records.
func dnsHook(t *testing.T, authority *pebble.Authority) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "hook")
	script := fmt.Sprintf("#!/bin/sh\n%s='%s' exec '%s' \"$@\"\n", hookVariable, authority.Challenges, self)
	testenv.WriteExecutable(t, path, []byte(script))
	return path
}

func TestWildcardCertificateBehindAFirewall(t *testing.T) {
	authority := pebble.Start(t, pebble.Options{}) // it cannot reach any node
	c := &cluster{t: t, dir: t.TempDir()}
	c.controlFlags = []string{"--dns-hook", dnsHook(t, authority)}
	c.begin("n1")
	c.mustApply(acmeDocument(authority, newBackend(t, "backend"),
		fmt.Sprintf("challenge: dns-01, dns: {hook: true, resolver: %q}", authority.DNS), `"*.example.com"`, "shop.example.com"))
	c.haveCertificates(authority.Issuers(), "shop.example.com", "any.example.com")
	if orders := authority.Orders(); orders != 1 {
		t.Errorf("%d orders, although one certificate covers both names", orders)
	}
}

func TestHTTPChallengeAndFailureReason(t *testing.T) {
	port := freePort(t)
	authority := pebble.Start(t, pebble.Options{HTTPPort: port})
	authority.SetAddress("elsewhere.example.com", "127.0.0.9")
	c := newCluster(t)
	c.start(c.addNode("n1", "--public-address", "127.0.0.1"))
	c.connected("n1")
	document := acmeDocument(authority, newBackend(t, "backend"), "email: ops@example.com", "shop.example.com", "elsewhere.example.com")
	c.mustApply(strings.Replace(document, "server: {", fmt.Sprintf("server: {host: 127.0.0.1, http_port: %d, ", port), 1))
	c.haveCertificates(authority.Issuers(), "shop.example.com")
	eventually(t, "get certificates has the reason", func() string {
		r := c.ctl("get", "certificates")
		for _, want := range []string{
			"valid", "failed", "the CA got no response from 127.0.0.9, which is not a node of this cluster; " +
				"point the name's DNS record to the nodes",
		} {
			if !strings.Contains(r.stdout, want) {
				return "got: " + r.stdout + r.stderr
			}
		}
		return ""
	})
	c.ctl("events").expect(t, 0, "certificate-issued", "certificate-failed")
}
