package control

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
)

// keyNode is a node that applies gossip keys while willing returns true.
type keyNode struct {
	*fleettest.Node
	unwilling atomic.Bool

	mu       sync.Mutex // guards the fields below
	received [][][]byte
}

func newKeyNode(name string) *keyNode {
	f := &keyNode{Node: &fleettest.Node{Name: name}}
	f.HandleKeys = func(keys [][]byte) bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.received = append(f.received, keys)
		return !f.unwilling.Load()
	}
	return f
}

// story returns one word per key list that the node received. Each letter represents a key, in order of first
// use.
func (f *keyNode) story() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var seen [][]byte
	var out []string
	for _, keys := range f.received {
		word := ""
		for _, key := range keys {
			i := slices.IndexFunc(seen, func(k []byte) bool { return bytes.Equal(k, key) })
			if i < 0 {
				i, seen = len(seen), append(seen, key)
			}
			word += string(rune('a' + i))
		}
		out = append(out, word)
	}
	return out
}

func (f *keyNode) is(t *testing.T, want ...string) {
	t.Helper()
	if got := f.story(); !slices.Equal(got, want) {
		t.Errorf("%s received %q, want %q", f.Name, got, want)
	}
}

// clock is a clock that the test moves forward.
type clock struct{ ahead atomic.Int64 }

func (c *clock) now() time.Time          { return time.Now().Add(time.Duration(c.ahead.Load())) }
func (c *clock) advance(d time.Duration) { c.ahead.Add(int64(d)) }

// registeredPeer returns the identity of an enrolled node.
func registeredPeer(t *testing.T, c *Control, name string) identity.Peer {
	t.Helper()
	registered, ok := c.store.Node(name)
	if !ok {
		t.Fatalf("%s is not registered", name)
	}
	return identity.Peer{Role: identity.RoleNode, Name: name, KeyHash: registered.KeyHash}
}

func rotateKey(t *testing.T, c *Control) access.KeyStatus {
	t.Helper()
	status, running, err := c.GossipKeys.Rotate(t.Context())
	if err != nil || running {
		t.Fatalf("%+v, %v, %v", status, running, err)
	}
	return status
}

func settled(c *Control) func() bool {
	return func() bool {
		s := c.GossipKeys.Status()
		return s.Stage == keyring.Settled && len(s.PendingNodes)+len(s.PendingControls) == 0
	}
}

// checkStageStays fails the test if the rotation advances. It waits for two leader checks, each triggered by
// a node message.
func checkStageStays(t *testing.T, c *Control, stage keyring.Stage) {
	t.Helper()
	for range 100 {
		c.GossipKeys.Advance(t.Context())
	}
	if got := c.GossipKeys.Status(); got.Stage != stage {
		t.Fatalf("the stage is %s, want %s: %+v", got.Stage, stage, got)
	}
}

func TestGossipKeyRotatesInSteps(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var mu sync.Mutex
		var own []string
		o := optionsFor(t.TempDir())
		o.GossipKeys = func(keys [][]byte) error {
			mu.Lock()
			defer mu.Unlock()
			own = append(own, string(rune('0'+len(keys)))+keyring.KeyID(keys[0]))
			return nil
		}
		c := start(t, o)
		before := c.GossipKeys.Status()
		if before.Stage != keyring.Settled || !before.Since.IsZero() || before.Key == "" || before.New+before.Old != "" {
			t.Errorf("before: %+v", before)
		}
		n1, n2 := newKeyNode("n1"), newKeyNode("n2")
		n2.unwilling.Store(true)
		join(t, c, n1.Node, n2.Node)
		testenv.Eventually(t, "n1 follows", func() bool { return slices.Equal(c.GossipKeys.Status().PendingNodes, []string{"n2"}) })
		status := rotateKey(t, c)
		if status.Stage != keyring.Install || status.New == "" || status.Key != before.Key {
			t.Errorf("begun: %+v", status)
		}
		testenv.Eventually(t, "n2 alone is waited for", func() bool { return slices.Equal(c.GossipKeys.Status().PendingNodes, []string{"n2"}) })
		checkStageStays(t, c, keyring.Install)
		again, running, err := c.GossipKeys.Rotate(t.Context())
		if err != nil || !running || again.New != status.New {
			t.Errorf("a second one: %+v, %v, %v", again, running, err)
		}
		n2.unwilling.Store(false)
		n2.Close()
		n2.Connect(serving(c, registeredPeer(t, c, "n2")))
		testenv.Eventually(t, "the new key is alone", settled(c))
		after := c.GossipKeys.Status()
		if after.Key != status.New || after.Old+after.New != "" || after.Since.IsZero() {
			t.Errorf("after: %+v", after)
		}
		n1.is(t, "a", "ab", "ba", "b")
		mu.Lock()
		defer mu.Unlock()
		if want := []string{"1" + before.Key, "2" + before.Key, "2" + after.Key, "1" + after.Key}; !slices.Equal(own, want) {
			t.Errorf("control's own gossip used %q, want %q", own, want)
		}
	})
}

func TestGossipKeyRotationWaitsForADisconnectedNodeForALimitedTime(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		now := &clock{}
		o := optionsFor(t.TempDir())
		o.Now = now.now
		c := start(t, o)
		n1, n2, n3 := newKeyNode("n1"), newKeyNode("n2"), newKeyNode("n3")
		join(t, c, n1.Node, n2.Node, n3.Node)
		testenv.Eventually(t, "all have the first key", settled(c))
		if err := n3.Leave(); err != nil {
			t.Fatal(err)
		}
		n2.Close()
		testenv.Eventually(t, "n2 is disconnected", func() bool { return !c.fleet.Connected("n2") })
		rotateKey(t, c)
		testenv.Eventually(t, "n2 is waited for", func() bool {
			s := c.GossipKeys.Status()
			return slices.Equal(s.PendingNodes, []string{"n2"}) && slices.Equal(s.DisconnectedNodes, []string{"n3"})
		})
		checkStageStays(t, c, keyring.Install)
		now.advance(reconnectGrace)
		testenv.Eventually(t, "the rotation no longer waits for n2", settled(c))
		if away := c.GossipKeys.Status().DisconnectedNodes; !slices.Equal(away, []string{"n2", "n3"}) {
			t.Errorf("the disconnected nodes are %q", away)
		}
		n2.Connect(serving(c, registeredPeer(t, c, "n2")))
		testenv.Eventually(t, "n2 has the new key", func() bool { return slices.Equal(n2.story(), []string{"a", "b"}) })
	})
}

func TestGossipKeyRotationContinuesAfterARestart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir := t.TempDir()
		c, err := New(optionsFor(dir))
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		n1 := newKeyNode("n1")
		peer := enrol(t, c, "n1")
		n1.Connect(serving(c, peer))
		testenv.Eventually(t, "n1 follows", settled(c))
		n1.unwilling.Store(true)
		begun := rotateKey(t, c)
		testenv.Eventually(t, "n1 received the keys", func() bool { return slices.Equal(n1.story(), []string{"a", "ab"}) })
		n1.Close()
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		// Simulate a crash before the identity file is written.
		file := filepath.Join(dir, "identity", "gossip.key")
		if err := os.WriteFile(file, []byte(base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{9}, 32))+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		c = start(t, optionsFor(dir))
		if s := c.GossipKeys.Status(); s.Stage != keyring.Install || s.New != begun.New || len(s.PendingNodes) != 1 {
			t.Errorf("after the restart: %+v", s)
		}
		n1.unwilling.Store(false)
		connect(t, c, peer, n1.Node)
		testenv.Eventually(t, "the change has ended", settled(c))
		n1.is(t, "a", "ab", "ab", "ba", "b")
		data, err := os.ReadFile(file)
		if err != nil || strings.TrimSpace(string(data)) != base64.StdEncoding.EncodeToString(c.ca.GossipKeys()[0]) {
			t.Errorf("the identity's file was left: %v", err)
		}
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("its mode is %v, %v", info.Mode(), err)
		}
	})
}

func TestGossipKeysThatControlCannotApplyAreNotSentToNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var refuse atomic.Bool
		o := optionsFor(t.TempDir())
		o.GossipKeys = func([][]byte) error {
			if refuse.Load() {
				return errors.New("not now")
			}
			return nil
		}
		c := start(t, o)
		n1 := newKeyNode("n1")
		join(t, c, n1.Node)
		testenv.Eventually(t, "n1 follows", settled(c))
		refuse.Store(true)
		if _, _, err := c.GossipKeys.Rotate(t.Context()); err == nil ||
			!strings.Contains(err.Error(), "started, but this control node cannot apply the new key and will retry") ||
			!strings.Contains(err.Error(), "not now") {
			t.Errorf("got %v", err)
		}
		checkStageStays(t, c, keyring.Install)
		n1.is(t, "a")
		if s := c.GossipKeys.Status(); !slices.Equal(s.PendingControls, []string{"c1"}) {
			t.Errorf("waiting: %+v", s)
		}
		refuse.Store(false)
		testenv.Eventually(t, "it is tried again", settled(c))
		n1.is(t, "a", "ab", "ba", "b")
	})
}

func TestAuditTrailHasGossipKeyRotationWithoutTheKey(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		first := c.ca.GossipKeys()[0]
		ctx, _ := audit.Begin(context.WithoutCancel(t.Context()), "alice", "admin", "", "RotateGossipKey")
		if _, _, err := c.GossipKeys.Rotate(ctx); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "it has ended", settled(c))
		if got := trail(t, c, "alice"); !slices.Equal(got, []string{
			"RotateGossipKey new key " + keyring.KeyID(c.ca.GossipKeys()[0]) + " is distributed: done",
		}) {
			t.Errorf("alice's are %q", got)
		}
		own := slices.DeleteFunc(trail(t, c, "c1"), func(line string) bool { return !strings.HasPrefix(line, "RotateGossipKey ") })
		if !slices.Equal(own, []string{
			"RotateGossipKey key " + keyring.KeyID(c.ca.GossipKeys()[0]) + " is in use: done",
			"RotateGossipKey key " + keyring.KeyID(first) + " is removed: done",
		}) {
			t.Errorf("control's are %q", own)
		}
		_, entries := c.Audit.Entries()
		for _, e := range entries {
			for _, key := range [][]byte{first, c.ca.GossipKeys()[0]} {
				for _, text := range []string{e.What, e.Outcome} {
					if strings.Contains(text, base64.StdEncoding.EncodeToString(key)) || strings.Contains(text, string(key)) {
						t.Errorf("the trail holds a key: %q", text)
					}
				}
			}
		}
	})
}

// A node that cannot apply the key must not block the rotation forever.
func TestPendingGossipKeyRotationCanBeCancelled(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1, n2 := newKeyNode("n1"), newKeyNode("n2")
		n2.unwilling.Store(true)
		join(t, c, n1.Node, n2.Node)
		testenv.Eventually(t, "n1 follows", func() bool { return slices.Equal(c.GossipKeys.Status().PendingNodes, []string{"n2"}) })
		if _, err := c.GossipKeys.Cancel(t.Context()); !errors.Is(err, access.ErrGossipKey) {
			t.Errorf("without a change: %v", err)
		}
		before := c.GossipKeys.Status()
		begun := rotateKey(t, c)
		testenv.Eventually(t, "n1 received the keys", func() bool { return slices.Equal(n1.story(), []string{"a", "ab"}) })
		ctx, _ := audit.Begin(context.WithoutCancel(t.Context()), "alice", "admin", "", "CancelGossipKey")
		back, err := c.GossipKeys.Cancel(ctx)
		if err != nil || back.Stage != keyring.Settled || back.Key != before.Key || back.New+back.Old != "" {
			t.Errorf("%+v, %v", back, err)
		}
		testenv.Eventually(t, "n1 has dropped it", func() bool { return slices.Equal(n1.story(), []string{"a", "ab", "a"}) })
		if got := trail(t, c, "alice"); !slices.Equal(got, []string{"CancelGossipKey new key " + begun.New + " is withdrawn: done"}) {
			t.Errorf("the audit trail has %q", got)
		}
		n2.unwilling.Store(false)
		n2.Close()
		n2.Connect(serving(c, registeredPeer(t, c, "n2")))
		testenv.Eventually(t, "all have the old key", settled(c))
		if again := rotateKey(t, c); again.New == begun.New {
			t.Error("a withdrawn key is distributed again")
		}
		testenv.Eventually(t, "the next change ends", settled(c))
		n1.is(t, "a", "ab", "a", "ac", "ca", "c")
	})
}

func TestGossipKeyInUseCannotBeCancelled(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1 := newKeyNode("n1")
		n1.HandleKeys = func(keys [][]byte) bool {
			n1.mu.Lock()
			defer n1.mu.Unlock()
			n1.received = append(n1.received, keys)
			return len(n1.received) < 3 // it applies the new key, but does not encrypt with it
		}
		join(t, c, n1.Node)
		testenv.Eventually(t, "n1 follows", settled(c))
		rotateKey(t, c)
		testenv.Eventually(t, "it is used", func() bool { return c.GossipKeys.Status().Stage == keyring.Use })
		if _, err := c.GossipKeys.Cancel(t.Context()); !errors.Is(err, access.ErrGossipKey) || !strings.Contains(err.Error(), "no pending") {
			t.Errorf("got %v", err)
		}
		checkStageStays(t, c, keyring.Use)
	})
}
