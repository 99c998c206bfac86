package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/pyserve/pyserve/control/certs/dnsrecords/bindtest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// TestDNSRecordsFollowTheNodes uses a real DNS server. `go test -v` prints how long each change takes.
func TestDNSRecordsFollowTheNodes(t *testing.T) {
	t.Parallel()
	server := bindtest.Start(t, porttest.Free(t), "www IN A 192.0.2.99\n")
	c := newCluster(t)
	backend := newBackend(t, "b1")
	for i := 1; i <= 3; i++ {
		c.start(c.addNode(fmt.Sprintf("n%d", i), "--public-address", fmt.Sprintf("192.0.2.%d", i)))
	}
	c.write("tsig.key", `key "edge" { algorithm hmac-sha256; secret "`+bindtest.Secret+`"; };`)
	document := "server:\n  dns: {names: [%s], rfc2136: {server: '" + server + "', zone: example.org, secret_file: tsig.key}}\n" +
		"  reverse_proxy:\n    - {path: /, host: 127.0.0.1, port: " + fmt.Sprint(backend.port) + "}\n"
	c.mustApply(fmt.Sprintf(document, "edge.example.org, www.example.org"))

	began := time.Now()
	records := func(when, name string, nodes ...int) {
		t.Helper()
		var want []string
		for _, i := range nodes {
			want = append(want, fmt.Sprintf("192.0.2.%d", i))
		}
		eventually(t, when, func() string {
			got, err := bindtest.Lookup(server, name, dns.TypeA)
			if slices.Sort(got); err != nil || !slices.Equal(got, want) {
				return fmt.Sprintf("%s has %v, %v; want %v", name, got, err, want)
			}
			return ""
		})
		t.Logf("%s: after %v", when, time.Since(began).Round(10*time.Millisecond))
	}
	records("the first records", "edge.example.org", 1, 2, 3)
	records("a record of somebody else", "www.example.org", 99)
	eventually(t, "the status names it", func() string {
		return c.ctl("status").problem(0, []string{"www.example.org has records that PyServe did not create (A 192.0.2.99)"})
	})

	began = time.Now()
	c.ctl("drain", "n1", "--deadline", "1s").must(t, 0)
	records("n1 drains", "edge.example.org", 2, 3)
	began = time.Now()
	c.ctl("undrain", "n1").must(t, 0)
	records("n1 is back", "edge.example.org", 1, 2, 3)
	began = time.Now()
	c.node("n2").kill()
	records("n2 is killed", "edge.example.org", 1, 3)
	began = time.Now()
	c.start(c.node("n2"))
	records("n2 is started again", "edge.example.org", 1, 2, 3)
	began = time.Now()
	c.node("n3").stop(t)
	records("n3 stops", "edge.example.org", 1, 2)

	if events := c.ctl("events").must(t, 0).stdout; !strings.Contains(events, "dns-updated") || !strings.Contains(events, "dns-failed") {
		t.Errorf("the events do not name the changes:\n%s", events)
	}
	if config := c.ctl("get", "config").must(t, 0).stdout; strings.Contains(config, bindtest.Secret) {
		t.Error("get config shows the key")
	}
	c.mustApply(strings.Replace(fmt.Sprintf(document, "edge.example.org"), "tsig.key", "tsig.key, key: edge", 1))
}
