package agent

import (
	"bytes"
	"crypto/ed25519"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func serviceBundle(t *testing.T, name string) *bundle.Bundle {
	t.Helper()
	document := "server: {host: 127.0.0.1, reverse_proxy: [{path: /, backends: [{service: " + name +
		"}], health_check: {type: none}}]}"
	resources, problems := config.Parse([]byte(document), nil)
	if resources == nil {
		t.Fatal(problems)
	}
	b, err := bundle.Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func listUpdate(key ed25519.PrivateKey, number uint64, services ...string) *fleetv1.ToNode {
	m := &fleetv1.EndpointUpdate{Version: &fleetv1.EndpointVersion{Epoch: 1, Number: number}}
	for _, name := range services {
		m.Lists = append(m.Lists, endpointlist.Sign(key, "service:"+name,
			[]model.Endpoint{{Address: name + ".test:1"}}).Message(nil))
	}
	return &fleetv1.ToNode{Message: &fleetv1.ToNode_Endpoints{Endpoints: m}}
}

func (w *fakeStream) deliver(t *testing.T, m *fleetv1.ToNode) {
	t.Helper()
	w.send(t, m)
	want := m.GetEndpoints().GetVersion().GetNumber()
	w.status(t, "the lists are confirmed", func(s *fleetv1.Status) bool { return s.GetEndpointLists().GetNumber() == want })
}

func checkLists(t *testing.T, got *fleetv1.KnownEndpoints, number uint64, keys ...string) {
	t.Helper()
	if got.GetVersion().GetNumber() != number || !slices.Equal(slices.Sorted(maps.Keys(got.GetSignatures())), keys) {
		t.Errorf("got %v, want %q in version %d", got, keys, number)
	}
}

func TestUnsignedListIsRejected(t *testing.T) {
	s, _, w := newConnectedAgent(t)
	w.deliver(t, listUpdate(s.authority.ReleaseKey(), 1, "a"))
	w.send(t, listUpdate(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), 2, "b"))
	_, hello := s.accept(t)
	checkLists(t, hello.GetEndpoints(), 1, "service:a")
}

func TestListsOnDisk(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	w.deliver(t, listUpdate(s.authority.ReleaseKey(), 1, "a", "b"))
	r.stop()
	restart := func() *Agent { return newTestAgent(t, s, testOptions{dir: r.dir}).Agent }
	checkLists(t, restart().endpoints.known(), 1, "service:a", "service:b")

	path := filepath.Join(r.dir, endpointFileName)
	edit := func(from, to string) []byte {
		data, err := os.ReadFile(path)
		if err == nil {
			data = bytes.Replace(data, []byte(from), []byte(to), 1)
			err = os.WriteFile(path, data, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		return data
	}
	edit("b.test", "c.test")
	checkLists(t, restart().endpoints.known(), 0, "service:a")

	newer := edit("lists 1", "lists 2")
	a := restart()
	checkLists(t, a.endpoints.known(), 0)
	a.endpoints.file.unsaved = true
	a.saveEndpoints(true)
	if got := edit("", ""); !bytes.Equal(got, newer) {
		t.Error("a newer version's file was overwritten")
	}
}

func TestListInUseOutlivesItsRemoval(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	b := serviceBundle(t, "a")
	w.serve(t, 1, s.sign(1, 1, b), nil, b)
	w.deliver(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Endpoints{Endpoints: &fleetv1.EndpointUpdate{
		Version: &fleetv1.EndpointVersion{Epoch: 1, Number: 1},
		Lists: []*fleetv1.EndpointList{
			endpointlist.Sign(s.authority.ReleaseKey(), "service:a", nil).Message(nil),
			endpointlist.Sign(s.authority.ReleaseKey(), "service:b", nil).Message(nil),
		},
	}}})
	removal := listUpdate(nil, 2)
	removal.GetEndpoints().Removed = []string{"service:a", "service:b"}
	w.deliver(t, removal)
	r.stop()
	checkLists(t, r.endpoints.known(), 2, "service:a")
	if r.checkLists(serviceBundle(t, "b")) == nil {
		t.Error("a peer's bundle is accepted although the node lacks its list")
	}
}

func TestCanaryEndsWithoutAControlNode(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{now: s.clock.now}).run()
	w, b := s.welcome(t), serviceBundle(t, "a")
	update := listUpdate(s.authority.ReleaseKey(), 1)
	update.GetEndpoints().Lists = append(update.GetEndpoints().Lists, endpointlist.Sign(s.authority.ReleaseKey(), "service:a",
		[]model.Endpoint{
			{Address: "127.0.0.1:1", State: model.EndpointCanary},
			{Address: "127.0.0.1:2", State: model.EndpointPending, Weight: model.ReplacedWeight},
		}).Message(nil))
	w.deliver(t, update)
	w.serve(t, 1, s.sign(1, 1, b), nil, b)

	check := func(want string) {
		t.Helper()
		for _, pool := range r.node.Routes()[0].EachPool {
			if got := pool.Select(0, nil).Endpoint(); got != want {
				t.Errorf("requests go to %s, want %s", got, want)
			}
		}
	}
	check("127.0.0.1:1")
	r.stop()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.disconnectedSince = s.clock.now().Add(-canaryTimeout / 2)
	r.endCanariesIfDisconnected()
	check("127.0.0.1:1")
	r.disconnectedSince = s.clock.now().Add(-2 * canaryTimeout)
	r.endCanariesIfDisconnected()
	check("127.0.0.1:2")
	r.confirmEndpoints()
	check("127.0.0.1:1")
}
