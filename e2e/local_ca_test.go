package e2e

import (
	"crypto/x509"
	"fmt"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestLocalCAOutlivesTheLeader(t *testing.T) {
	testenv.Long(t, "waits for an election")
	t.Parallel()
	c := newCluster(t)
	others := []*daemon{c.addControl("second", c.control), c.addControl("third", c.control)}
	c.controlsShow("control", "second", "third")
	c.elect(c.control, others...)
	for _, name := range []string{"n1", "n2"} {
		c.start(c.addNode(name))
		c.connected(name)
	}
	port := newBackend(t, "b").port
	document := func(hosts string) string {
		return fmt.Sprintf("server: {port: 8443, reverse_proxy: [{name: app, hosts: [%s], host: 127.0.0.1, port: %d}]}\n"+
			"ssl: {enabled: true, local_ca: true}\n", hosts, port)
	}
	importCA := func() *x509.CertPool {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(c.ctl("get", "local-ca").must(t, 0).stdout))
		return roots
	}

	c.ctl("get", "local-ca").expect(t, 1, "ssl.local_ca")
	c.mustApply(document("a.test, 127.0.0.1"))
	roots := importCA()
	c.haveCertificates(roots, "a.test", "127.0.0.1")

	c.control.kill()
	c.leads(others...)
	c.converged()
	c.mustApply(document("a.test, nas.lan"))
	c.haveCertificates(roots, "a.test", "nas.lan")

	c.ctl("keys", "rotate", "local-ca").must(t, 0)
	c.haveCertificates(importCA(), "a.test", "nas.lan")
	if _, err := handshake(t.Context(), c.node("n1").listen, "a.test", roots); err == nil {
		t.Error("the certificate is still from the old CA")
	}
}
