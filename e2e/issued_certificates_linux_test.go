package e2e

import (
	"crypto/tls"
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv/pebble"
)

// TestIssuedCertificatesNeedNoControl checks that nodes connected to different control nodes all serve a
// certificate whose challenge one of them answered. They must still serve it after being replaced or killed
// while all control nodes are down.
func TestIssuedCertificatesNeedNoControl(t *testing.T) {
	t.Parallel()
	c, backend := newCluster(t), newBackend(t, "b1")
	controls := []*daemon{c.control, c.addControl("c2", c.control)}
	controls = append(controls, c.addControl("c3", controls[1]))
	for i := 1; i <= 3; i++ {
		c.start(c.addNode(fmt.Sprintf("n%d", i)))
	}
	for _, n := range c.nodes {
		c.connected(n.name)
	}
	replaced, killed, proving := c.nodes[0], c.nodes[1], c.nodes[2]
	authority := pebble.Start(t, pebble.Options{TLSPort: int(netip.MustParseAddrPort(proving.listen).Port())})
	ca, err := os.ReadFile(authority.CAFile)
	if err != nil {
		t.Fatal(err)
	}
	c.write("ca.pem", string(ca))
	c.mustApply(fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /, hosts: [a.example.com], host: 127.0.0.1, port: %d}\n"+
		"ssl:\n  enabled: true\n  acme: {directory: '%s', ca_file: ca.pem, challenge: tls-alpn-01}\n", backend.port, authority.Directory))

	serves := func(when string, nodes ...*daemon) {
		t.Helper()
		eventually(t, when, func() string {
			for _, n := range nodes {
				conn, err := tls.Dial("tcp", n.listen, &tls.Config{ServerName: "a.example.com", RootCAs: authority.Issuers()})
				if err != nil {
					return n.name + ": " + err.Error()
				}
				conn.Close()
			}
			return ""
		})
	}
	serves("all nodes serve the certificate", c.nodes...)
	if orders := authority.Orders(); orders != 1 {
		t.Errorf("there were %d orders for one name", orders)
	}
	// A node serves a certificate before it has stored it, but reports it only afterwards.
	eventually(t, "all nodes have stored the certificate", func() string {
		return c.ctl("get", "certificates", "-o", "json").problem(0, []string{`"n1"`, `"n2"`, `"n3"`})
	})
	for _, d := range controls {
		d.kill()
	}
	killed.kill()
	c.start(killed)
	serves("a node that was killed serves it again", killed)
	t.Cleanup(func() { // the harness tracks only the first process
		if found := replacedBy.FindStringSubmatch(replaced.stderr.String()); found != nil {
			if pid, err := strconv.Atoi(found[1]); err == nil {
				syscall.Kill(pid, syscall.SIGKILL)
			}
		}
	})
	replaced.signal(t, syscall.SIGUSR2)
	replaced.logs(t, replacedLog)
	serves("the new process of a node serves it", replaced)
	if log := killed.stderr.String(); strings.Contains(log, "PRIVATE KEY") {
		t.Error("the log contains the key")
	}
}
