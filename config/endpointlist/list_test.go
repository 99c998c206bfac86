package endpointlist

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func keyPair(seed byte) (ed25519.PrivateKey, [][]byte) {
	private := ed25519.NewKeyFromSeed(slices.Repeat([]byte{seed}, ed25519.SeedSize))
	return private, [][]byte{private.Public().(ed25519.PublicKey)}
}

func TestDeltasReproduceRandomLists(t *testing.T) {
	private, public := keyPair(1)
	random := rand.New(rand.NewPCG(1, 2))
	var current *List
	for range 300 {
		var endpoints []model.Endpoint
		for range random.IntN(12) {
			endpoints = append(endpoints, model.Endpoint{
				Address: fmt.Sprintf("10.0.0.%d:80", random.IntN(12)), Weight: random.Uint32N(2),
				State: model.EndpointState(random.IntN(2)),
			})
		}
		want := Sign(private, "k", Normalize(endpoints))
		m := want.Message(current)
		got, err := Apply(public, current, m)
		if err != nil || got.Endpoints == nil || !slices.Equal(got.Endpoints, want.Endpoints) {
			t.Fatalf("Apply(%v, %v) = %v, %v, want %v", current, m, got, err, want)
		}
		if again := want.Message(got); len(again.GetEndpoints())+len(again.GetRemoved()) > 0 {
			t.Fatalf("delta between equal lists = %v, want none", again)
		}
		current = got
	}
}

func TestApplyRejectsUnsignedChanges(t *testing.T) {
	private, public := keyPair(1)
	other, _ := keyPair(2)
	list := Sign(private, "k", []model.Endpoint{{Address: "a:1"}})
	for name, change := range map[string]func(*fleetv1.EndpointList){
		"key":         func(m *fleetv1.EndpointList) { m.Key = "l" },
		"address":     func(m *fleetv1.EndpointList) { m.Endpoints[0].Address = "b:1" },
		"weight":      func(m *fleetv1.EndpointList) { m.Endpoints[0].Weight = 2 },
		"state":       func(m *fleetv1.EndpointList) { m.Endpoints[0].State = 1 },
		"emptied":     func(m *fleetv1.EndpointList) { m.Endpoints = nil },
		"unsigned":    func(m *fleetv1.EndpointList) { m.Signature = nil },
		"another key": func(m *fleetv1.EndpointList) { m.Signature = Sign(other, "k", list.Endpoints).Signature },
	} {
		m := list.Message(nil)
		change(m)
		if _, err := Apply(public, nil, m); !errors.Is(err, ErrSignature) {
			t.Errorf("%s: got %v, want %v", name, err, ErrSignature)
		}
	}
}

func FuzzParseAddress(f *testing.F) {
	for address, want := range map[string]string{
		"10.0.0.1:080": "10.0.0.1:80", "[::FFFF:10.0.0.1]:1": "10.0.0.1:1", "[2001:DB8:0::1]:1": "[2001:db8::1]:1",
		"Web_1.a:1": "web_1.a:1",
		"":          "", "a": "", ":1": "", "a:0": "", "a:65536": "", "http://a:1": "", "0.0.0.0:1": "", "10.0.0.256:1": "", "a b:1": "",
		"unix:/run/a.sock": "", "[fe80::1%eth0]:1": "", "::1:80": "",
	} {
		if got, _ := ParseAddress(address); got != want {
			f.Errorf("ParseAddress(%q) = %q, want %q", address, got, want)
		}
		f.Add(address)
	}
	f.Fuzz(func(t *testing.T, address string) {
		first, err := ParseAddress(address)
		if second, _ := ParseAddress(first); err == nil && second != first {
			t.Errorf("ParseAddress(%q) = %q, which becomes %q", address, first, second)
		}
	})
}

func TestBackends(t *testing.T) {
	for backend, want := range map[string][]string{
		"10.0.0.1:80": nil, "{service: a}": {"service:a"}, "{consul: a, tags: [b]}": {"consul:a?tag=b"},
		"{kubernetes: a/b}": {"kubernetes:a/b"},
	} {
		resources, problems := config.Parse([]byte("server: {reverse_proxy: [{path: /, backends: ["+backend+"]}]}"), nil)
		if resources == nil {
			t.Fatal(problems)
		}
		b, err := bundle.Encode(resources)
		if err != nil {
			t.Fatal(err)
		}
		if got := slices.Sorted(maps.Keys(Backends(b))); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", backend, got, want)
		}
	}
}
