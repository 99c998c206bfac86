package agent

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// setReleaseKeys makes s sign with the first seed's key and returns the public keys.
func (s *fakeControl) setReleaseKeys(t *testing.T, seeds ...[]byte) [][]byte {
	t.Helper()
	if err := s.authority.SetReleaseKeys(seeds); err != nil {
		t.Fatal(err)
	}
	return s.authority.PublicReleaseKeys()
}

// sendReleaseKeys sends keys and waits until the node confirms the expected trusted set.
func (w *fakeStream) sendReleaseKeys(t *testing.T, keys, trusted [][]byte) {
	t.Helper()
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_ReleaseKeys{ReleaseKeys: &fleetv1.ReleaseKeys{Keys: keys}}})
	w.waitForReleaseKeys(t, trusted)
}

func (w *fakeStream) waitForReleaseKeys(t *testing.T, trusted [][]byte) {
	t.Helper()
	w.status(t, "the digest of the release keys", func(s *fleetv1.Status) bool {
		return bytes.Equal(s.GetReleaseKeys(), digestOf(trusted))
	})
}

func TestReleaseKeyIsReplaced(t *testing.T) {
	s := newFakeControl(t)
	old, next := s.authority.ReleaseSeeds()[0], bytes.Repeat([]byte{2}, 32)
	used := make(chan [][]byte, 8)
	r := newTestAgent(t, s, testOptions{welcomed: func(id *Identity) error { used <- id.ReleaseKeys(); return nil }}).run()
	w := s.welcome(t)
	first, second, third := bundleOf(t, "/1"), bundleOf(t, "/2"), bundleOf(t, "/3")
	w.serve(t, 1, s.sign(1, 1, first), nil, first)

	both := s.setReleaseKeys(t, old, next)
	w.sendReleaseKeys(t, both, both)
	both = s.setReleaseKeys(t, next, old)
	w.sendReleaseKeys(t, both, both)
	w.serve(t, 2, s.sign(1, 2, second), first, second)
	only := s.setReleaseKeys(t, next)
	w.sendReleaseKeys(t, only, only)

	s.setReleaseKeys(t, old)
	checkRefused(t, w.offer(t, 3, s.sign(1, 3, third), second, third), 3, "", bundle.ErrSignature.Error())
	s.setReleaseKeys(t, next)
	w.serve(t, 4, s.sign(1, 3, third), second, third)

	for i, want := range []int{1, 2, 2, 1} {
		if got := <-used; len(got) != want {
			t.Errorf("change %d: gossip uses %d keys, want %d", i, len(got), want)
		}
	}
	saved, err := LoadIdentity(r.dir)
	if err != nil || !slices.EqualFunc(saved.ReleaseKeys(), only, bytes.Equal) {
		t.Errorf("%d keys are on the disk, %v", len(saved.ReleaseKeys()), err)
	}
}

// A node that was offline for weeks has only the first key, both in memory and on disk.
func TestNodeThatMissedTheNewReleaseKeyReturns(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	first, second := bundleOf(t, "/1"), bundleOf(t, "/2")
	w.serve(t, 1, s.sign(1, 1, first), nil, first)
	r.stop()
	r.stop = func() {}
	if err := r.identity.Load().save(r.dir); err != nil {
		t.Fatal(err)
	}
	restart := func() *testAgent {
		t.Helper()
		id, err := LoadIdentity(r.dir)
		if err != nil {
			t.Fatal(err)
		}
		again := newTestAgent(t, s, testOptions{dir: r.dir, identity: id})
		if again.revision() != 1 || again.foreign {
			t.Fatalf("after a restart, the node serves revision %d, of another cluster: %v", again.revision(), again.foreign)
		}
		return again.run()
	}

	returned := restart()
	keys := s.setReleaseKeys(t, bytes.Repeat([]byte{3}, 32))
	accept := func() *fakeStream {
		t.Helper()
		w, _ := s.accept(t)
		w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{ControlName: "c1", ReleaseKeys: keys}}})
		w.waitForReleaseKeys(t, keys)
		return w
	}
	accept()
	returned.stop() // before it receives a bundle signed with the new key
	returned.stop = func() {}

	// The identity file is corrupt as well.
	path := filepath.Join(r.dir, IdentityFile)
	intact, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	degraded, err := DegradedIdentity(r.dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if got := newTestAgent(t, s, testOptions{dir: r.dir, identity: degraded}).revision(); got != 1 {
		t.Errorf("with a damaged identity, the node serves revision %d", got)
	}
	if err := os.WriteFile(path, intact, 0o600); err != nil {
		t.Fatal(err)
	}

	restart()
	w = accept()
	w.serve(t, 1, s.sign(1, 2, second), first, second)
}

func TestCrashWhileReleaseKeysAreSaved(t *testing.T) {
	s := newFakeControl(t)
	dir, id := t.TempDir(), s.identity(t)
	if err := id.save(dir); err != nil {
		t.Fatal(err)
	}
	next := *id
	next.setReleaseKeys(someKeys(7))
	if err := next.releaseKeys.save(dir); err != nil { // simulate an exit before the identity is written
		t.Fatal(err)
	}
	saved, err := LoadIdentity(dir)
	if err != nil || !slices.EqualFunc(saved.ReleaseKeys(), [][]byte{id.ReleaseKey}, bytes.Equal) || len(saved.diskKeys()) != 2 {
		t.Errorf("trusted: %d, for the disk: %d, %v", len(saved.ReleaseKeys()), len(saved.diskKeys()), err)
	}
}

func TestInvalidReleaseKeysAreIgnored(t *testing.T) {
	s, r, w := newConnectedAgent(t)
	current := s.authority.PublicReleaseKeys()
	for _, keys := range [][][]byte{nil, {make([]byte, 31)}, make([][]byte, 17)} {
		w.sendReleaseKeys(t, keys, current)
	}
	if !r.log.Has("sent invalid release keys") {
		t.Error("nothing was logged")
	}
}

func TestUnsavedReleaseKeysAreNotConfirmed(t *testing.T) {
	t.Parallel()
	s, r, w := newConnectedAgent(t)
	w.waitForReleaseKeys(t, s.authority.PublicReleaseKeys())
	// A file written by a newer version is left unchanged.
	path := filepath.Join(r.dir, releaseKeysFile)
	if err := os.WriteFile(path, []byte(`{"version": 99}`), 0o600); err != nil {
		t.Fatal(err)
	}
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_ReleaseKeys{ReleaseKeys: &fleetv1.ReleaseKeys{Keys: someKeys(1, 2)}}})
	w.status(t, "no release keys", func(s *fleetv1.Status) bool { return len(s.GetReleaseKeys()) == 0 })
	if data, err := os.ReadFile(path); err != nil || string(data) != `{"version": 99}` {
		t.Errorf("the file has %s, %v", data, err)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	w.waitForReleaseKeys(t, someKeys(1, 2))
}

func FuzzParseReleaseKeys(f *testing.F) {
	f.Add([]byte(`{"cluster_id": "a", "trusted": ["AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="], "former": [""]}`))
	f.Add([]byte(`{"trusted": []}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		k, err := parseReleaseKeys(data)
		if err == nil && (checkReleaseKeys(k.Trusted) != nil || len(k.Former) > maxReleaseKeys) {
			t.Errorf("%+v is accepted", k)
		}
	})
}
