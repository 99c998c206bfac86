package control

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/memnet"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// publishNode connects a node with a public address, and updates the records once it has settled.
func publishNode(t *testing.T, c *Control, z *zone, name string, addresses ...string) {
	t.Helper()
	n := &fleettest.Node{Name: name, IgnoreIssued: true}
	join(t, c, n)
	for range 40 {
		n.Send(fleettest.Status(&fleetv1.Status{Applied: n.Applied(), PublicAddresses: slices.Clone(addresses)}))
		<-time.After(2 * time.Second)
	}
	newPublisher(c, z).Update(t.Context())
}

func TestRestoreLeavesRunningAddressesInDNS(t *testing.T) {
	for name, test := range map[string]struct {
		running int
		want    string
	}{
		"production is running": {3, "192.0.2.1, 192.0.2.2, 192.0.2.3"},
		"all nodes are lost":    {0, "192.0.2.9"},
		"an address was reused": {1, "192.0.2.9"},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				z := &zone{records: map[string]string{}}
				old := start(t, optionsFor(t.TempDir()))
				document := dnsDocument("www.example.com")
				document.Data = append(document.Data, "  port: 8080\n"...)
				mustApply(t, old, document)
				publishNode(t, old, z, "n1", "192.0.2.1", "192.0.2.2", "192.0.2.3")

				network := memnet.New()
				for i := range test.running {
					l, err := network.Listen(fmt.Sprintf("192.0.2.%d:8080", i+1))
					if err != nil {
						t.Fatal(err)
					}
					defer l.Close()
				}
				o := replacementFor(t, old)
				o.Dial = network.Dialer("restored")
				restored := start(t, o)
				restoreInto(t, old, restored)
				publishNode(t, restored, z, "n2", "192.0.2.9")

				if got := z.get("www.example.com A"); got != test.want {
					t.Errorf("A records = %q, want %q", got, test.want)
				}
				if got := restored.Standby.Reason(); strings.Contains(got, "192.0.2.1") != (test.running == 3) {
					t.Errorf("Reason() = %q", got)
				}
			})
		})
	}
}
