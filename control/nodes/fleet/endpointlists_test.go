package fleet

import (
	"crypto/ed25519"
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestEndpointListsTravelAsDeltas(t *testing.T) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	list := func(name string, addresses ...string) *endpointlist.List {
		var endpoints []model.Endpoint
		for _, address := range addresses {
			endpoints = append(endpoints, model.Endpoint{Address: address})
		}
		return endpointlist.Sign(key, name, endpoints)
	}
	withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
		set := func(number uint64, lists ...*endpointlist.List) {
			byKey := map[string]*endpointlist.List{}
			for _, l := range lists {
				byKey[l.Key] = l
			}
			f.SetEndpointLists(&fleetv1.EndpointVersion{Epoch: 1, Number: number}, byKey)
		}
		same := list("same", "a")
		set(4, same, list("x", "old"))
		old := open(t, f, "old", nil)
		c := fleettest.Open(f.server("n1"))
		hello := fleettest.Hello("n1", nil)
		hello.GetHello().Endpoints = &fleetv1.KnownEndpoints{
			Version:    &fleetv1.EndpointVersion{Epoch: 1, Number: 5},
			Signatures: map[string][]byte{"same": same.Signature, "x": list("x", "a").Signature, "gone": nil},
		}
		c.Send(hello)
		c.Receive()
		expectNoMessage(t, c) // the node is ahead

		expect := func(want string) {
			t.Helper()
			m := c.Receive().GetEndpoints()
			got := []string{fmt.Sprint(m.GetVersion().GetNumber(), m.GetRemoved())}
			for _, l := range m.GetLists() {
				got = append(got, fmt.Sprintf("%s delta=%v +%d -%d", l.GetKey(), l.GetDelta(), len(l.GetEndpoints()),
					len(l.GetRemoved())))
			}
			if got := strings.Join(got, " "); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		set(6, same, list("x", "a", "b", "c"))
		expect("6 [gone] x delta=false +3 -0")
		set(7, same, list("x", "b", "c", "d"))
		expect("7 [] x delta=true +1 -1")
		expectNoMessage(t, old)
	})
}
