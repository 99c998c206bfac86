package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/control/identity"
)

// TestNodeWithAnExpiredCertificateForwards checks that a restarted node serves its bundle even though it
// cannot connect to the control node, and logs the remedy.
func TestNodeWithAnExpiredCertificateForwards(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	b := newBackend(t, "b")
	c.mustApply(route("/", b.port))
	n := c.node("n1")
	n.stop(t)
	expire(t, c, n, 365*24*time.Hour)
	c.start(n)
	c.ready(n)
	n.logs(t, "serving the last known good bundle")
	n.logs(t, "the node's certificate expired on")
	n.logs(t, "run pyservectl node revoke n1")
	get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)
	if s := c.status(); s.row("n1").State == "ready" {
		t.Errorf("control accepted the expired certificate: %+v", s)
	}
}

// TestNodeWithACorruptIdentityForwards checks that the node serves its stored bundle, logs why it cannot
// connect, and can re-enroll.
func TestNodeWithACorruptIdentityForwards(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2")
	b := newBackend(t, "b")
	client := newClient(t, nil, false)
	c.mustApply(route("/old", b.port))
	n1, n2 := c.node("n1"), c.node("n2")
	path := filepath.Join(n1.dataDir, "identity.json")
	damage := func() {
		t.Helper()
		if err := os.Truncate(path, 100); err != nil {
			t.Fatal(err)
		}
	}
	n1.kill()
	damage()
	c.start(n1)
	c.ready(n1)
	get(t, client, "http://"+n1.listen+"/old/x").received(t)
	for _, text := range []string{"cannot connect to a control node", path + " is corrupt", "run pyservectl node revoke"} {
		n1.logs(t, text)
	}
	c.statusShows("n1 disconnected", func(s status) bool { return s.row("n1").State == "disconnected" })
	c.apply(route("/new", b.port)).must(t, 0, "served by 1 node")
	get(t, client, "http://"+n2.listen+"/new/x").received(t)
	get(t, client, "http://"+n1.listen+"/old/x").received(t)
	n1.stop(t)

	// Without a bundle the node exits with the same reason.
	bundles := filepath.Join(n1.dataDir, "bundles")
	if err := os.Rename(bundles, bundles+"-aside"); err != nil {
		t.Fatal(err)
	}
	c.start(n1)
	if code := n1.wait(t); code != 2 || !strings.Contains(n1.stderr.String(), path+" is corrupt") {
		t.Errorf("exit code %d: %s", code, n1.stderr.String())
	}

	c.ctl("node", "revoke", "n1").must(t, 0)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	c.start(n1)
	c.ready(n1)
	c.converged()
	get(t, client, "http://"+n1.listen+"/new/x").received(t)
}

// TestNodeRenewsARecentlyExpiredCertificate checks that a node that still has its key needs no token to
// renew, as after a weekend offline.
func TestNodeRenewsARecentlyExpiredCertificate(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	c.mustApply(route("/", newBackend(t, "b").port))
	n := c.node("n1")
	n.stop(t)
	expire(t, c, n, 3*24*time.Hour)
	c.start(n)
	c.ready(n)
	n.logs(t, "renewed the node's certificate")
	c.connected("n1")
	c.converged()
	get(t, newClient(t, nil, false), "http://"+n.listen+"/x").received(t)

	// A revoked node cannot renew its certificate.
	n.stop(t)
	expire(t, c, n, 3*24*time.Hour)
	c.ctl("node", "revoke", "n1").must(t, 0, "node n1 revoked")
	c.start(n)
	n.logs(t, "node registration was revoked")
	if s := c.status(); len(s.Nodes) != 0 {
		t.Errorf("the status is %+v", s)
	}
}

// expire replaces a node's certificate with a backdated one from the cluster CA.
func expire(t *testing.T, c *cluster, n *daemon, ago time.Duration) {
	t.Helper()
	path := filepath.Join(n.dataDir, "identity.json")
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var kept map[string]any
	if err := json.Unmarshal(data, &kept); err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair([]byte(kept["certificate"].(string)), []byte(kept["key"].(string)))
	if err != nil {
		t.Fatal(err)
	}
	request, err := x509.CreateCertificateRequest(rand.Reader,
		&x509.CertificateRequest{Subject: pkix.Name{CommonName: n.name}}, pair.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	authority, err := identity.Open(identity.Options{Dir: c.control.dataDir, MustExist: true, Now: func() time.Time {
		return time.Now().Add(-ago)
	}})
	if err != nil {
		t.Fatal(err)
	}
	issued, err := authority.IssueNode(n.name, request)
	if err != nil {
		t.Fatal(err)
	}
	kept["certificate"] = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issued.GetCertificate()}))
	if data, err = json.Marshal(kept); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
