package agent

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// someKeys returns a key for each byte.
func someKeys(first ...byte) (keys [][]byte) {
	for _, b := range first {
		keys = append(keys, bytes.Repeat([]byte{b}, 32))
	}
	return keys
}

func digestOf(keys [][]byte) []byte {
	sum := sha256.Sum256(slices.Concat(keys...))
	return sum[:]
}

func (w *fakeStream) sendKeys(t *testing.T, keys [][]byte) {
	t.Helper()
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_GossipKeys{GossipKeys: &fleetv1.GossipKeys{Keys: keys}}})
}

// waitForKeys waits until the node confirms the keys.
func (w *fakeStream) waitForKeys(t *testing.T, keys [][]byte) {
	t.Helper()
	w.status(t, "the digest of the keys", func(s *fleetv1.Status) bool { return bytes.Equal(s.GetGossipKeys(), digestOf(keys)) })
}

// welcomeWithKeys accepts a stream and sends a Welcome with keys.
func (s *fakeControl) welcomeWithKeys(t *testing.T, keys [][]byte) *fakeStream {
	t.Helper()
	w, _ := s.accept(t)
	w.send(t, &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: &fleetv1.Welcome{ControlName: "c1", GossipKeys: keys}}})
	return w
}

func TestNewGossipKeysAreUsedSavedAndConfirmed(t *testing.T) {
	s := newFakeControl(t)
	applied := make(chan [][]byte, 8)
	r := newTestAgent(t, s, testOptions{welcomed: func(id *Identity) error { applied <- id.GossipKeys; return nil }}).run()
	w := s.welcomeWithKeys(t, someKeys(1))
	w.waitForKeys(t, someKeys(1))
	for _, keys := range [][][]byte{someKeys(1, 2), someKeys(2, 1), someKeys(2)} {
		w.sendKeys(t, keys)
		w.waitForKeys(t, keys)
		saved, err := LoadIdentity(r.dir)
		if err != nil || !slices.EqualFunc(saved.GossipKeys, keys, bytes.Equal) {
			t.Errorf("%d keys are on the disk, %v", len(saved.GossipKeys), err)
		}
	}
	for _, want := range [][][]byte{someKeys(1), someKeys(1, 2), someKeys(2, 1), someKeys(2)} {
		if got := <-applied; !slices.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("gossip got %v, want %v", got, want)
		}
	}
}

func TestInvalidGossipKeysAreIgnored(t *testing.T) {
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{}).run()
	w := s.welcomeWithKeys(t, someKeys(1))
	w.waitForKeys(t, someKeys(1))
	for _, keys := range [][][]byte{nil, {make([]byte, 31)}, make([][]byte, 17)} {
		w.sendKeys(t, keys)
		w.waitForKeys(t, someKeys(1))
	}
	if !r.log.Has("sent invalid gossip keys") {
		t.Error("nothing was logged")
	}
	w.sendKeys(t, someKeys(1, 2))
	w.waitForKeys(t, someKeys(1, 2))
}

func TestUnsavedGossipKeysAreNotConfirmed(t *testing.T) {
	t.Parallel()
	s := newFakeControl(t)
	r := newTestAgent(t, s, testOptions{}).run()
	w := s.welcomeWithKeys(t, someKeys(1))
	w.waitForKeys(t, someKeys(1))
	path := filepath.Join(r.dir, IdentityFile)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(path, "in the way"), 0o700); err != nil {
		t.Fatal(err)
	}
	w.sendKeys(t, someKeys(1, 2))
	for range 3 {
		w.status(t, "no word of keys", func(s *fleetv1.Status) bool {
			if bytes.Equal(s.GetGossipKeys(), digestOf(someKeys(1, 2))) {
				t.Fatal("confirmed")
			}
			return len(s.GetGossipKeys()) == 0
		})
	}
	if err := os.RemoveAll(path); err != nil {
		t.Fatal(err)
	}
	w.waitForKeys(t, someKeys(1, 2))
	if saved, err := LoadIdentity(r.dir); err != nil || len(saved.GossipKeys) != 2 {
		t.Errorf("%v, %v", saved, err)
	}
}

func TestUnusedGossipKeysAreNotConfirmed(t *testing.T) {
	s := newFakeControl(t)
	var refuse atomic.Bool
	newTestAgent(t, s, testOptions{welcomed: func(*Identity) error {
		if refuse.Load() {
			return errors.New("not these")
		}
		return nil
	}}).run()
	w := s.welcomeWithKeys(t, someKeys(1))
	w.waitForKeys(t, someKeys(1))
	refuse.Store(true)
	w.sendKeys(t, someKeys(1, 2))
	w.status(t, "no word of keys", func(s *fleetv1.Status) bool { return len(s.GetGossipKeys()) == 0 })
}

func FuzzGossipKeys(f *testing.F) {
	for _, keys := range [][][]byte{nil, someKeys(1), someKeys(1, 2), {{1}}} {
		raw, err := proto.Marshal(&fleetv1.GossipKeys{Keys: keys})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		m := &fleetv1.GossipKeys{}
		if proto.Unmarshal(raw, m) != nil || checkGossipKeys(m.GetKeys()) != nil {
			return
		}
		if size := len(slices.Concat(m.GetKeys()...)); size == 0 || size > 16*32 || size%32 != 0 {
			t.Fatalf("%d bytes of keys are taken", size)
		}
	})
}
