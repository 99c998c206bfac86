package control

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// trustingNode is a node that trusts release keys while willing returns true. It rejects releases not signed
// by them.
type trustingNode struct {
	*fleettest.Node
	unwilling atomic.Bool

	mu       sync.Mutex // guards the fields below
	received []*fleetv1.ReleaseKeys
}

func newTrustingNode(name string) *trustingNode {
	n := &trustingNode{Node: &fleettest.Node{Name: name}}
	n.HandleReleaseKeys = func(m *fleetv1.ReleaseKeys) bool {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.received = append(n.received, m)
		return !n.unwilling.Load()
	}
	n.Refuse = func(r *fleetv1.Release) []*fleetv1.Refusal {
		if _, err := bundle.VerifyRelease(n.newest().GetKeys(), r); err != nil {
			return []*fleetv1.Refusal{fleettest.Refusal("", err.Error())}
		}
		return nil
	}
	return n
}

func (n *trustingNode) newest() *fleetv1.ReleaseKeys {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.received[len(n.received)-1]
}

// story returns the number of keys in each message, marked if the first key differs from the previous
// message's.
func (n *trustingNode) story() (out []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var first []byte
	for _, m := range n.received {
		word := strings.Repeat("k", len(m.GetKeys()))
		if first != nil && !bytes.Equal(first, m.GetKeys()[0]) {
			word += "!"
		}
		first = m.GetKeys()[0]
		out = append(out, word)
	}
	return out
}

func releaseSettled(c *Control) func() bool {
	return func() bool {
		s := c.ReleaseKeys.Status()
		return s.Stage == keyring.Settled && len(s.PendingControls)+len(s.PendingNodes) == 0
	}
}

// stepByStep stops the control node's loops. The returned function runs one step of the release key rotation.
func stepByStep(t *testing.T, c *Control) (step func()) {
	t.Helper()
	c.stopLoops()
	c.loops.Wait()
	return func() {
		t.Helper()
		if err := c.ReleaseKeys.Apply(); err != nil {
			t.Fatal(err)
		}
		c.ReleaseKeys.Advance(t.Context())
	}
}

func rotateReleaseKey(t *testing.T, c *Control) access.KeyStatus {
	t.Helper()
	status, running, err := c.ReleaseKeys.Rotate(t.Context())
	if err != nil || running {
		t.Fatalf("%+v, %v, %v", status, running, err)
	}
	return status
}

func TestReleaseKeyRotatesInSteps(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		var gossip atomic.Pointer[[][]byte]
		o.GossipIssuers = func(issuers [][]byte, raw []byte) error {
			_, err := voucher.Open(issuers[0], "", "", raw)
			if err == nil {
				t.Error("a voucher is valid for no name")
			}
			gossip.Store(&issuers)
			return nil
		}
		c := start(t, o)
		if _, err := c.Gossip(); err != nil {
			t.Fatal(err)
		}
		n1, n2 := newTrustingNode("n1"), newTrustingNode("n2")
		join(t, c, n1.Node, n2.Node)
		mustApply(t, c, document(1))
		testenv.Eventually(t, "both trust the first key", releaseSettled(c))
		if err := n2.Leave(); err != nil {
			t.Fatal(err)
		}
		old := c.ca.PublicReleaseKeys()
		ctx, _ := audit.Begin(t.Context(), "alice", "admin", "", "RotateReleaseKey")
		begun, running, err := c.ReleaseKeys.Rotate(ctx)
		if err != nil || running || begun.New == "" || begun.Key != keyring.KeyID(old[0]) {
			t.Fatalf("%+v, %v, %v", begun, running, err)
		}
		testenv.Eventually(t, "the new key is alone", releaseSettled(c))
		after, keys := c.ReleaseKeys.Status(), c.ca.PublicReleaseKeys()
		if after.Key != begun.New || len(keys) != 1 || keyring.KeyID(keys[0]) != after.Key ||
			!slices.Equal(after.DisconnectedNodes, []string{"n2"}) {
			t.Errorf("%+v after %+v, with %d keys", after, begun, len(keys))
		}
		if got := n1.story(); !slices.Equal(got, []string{"k", "kk", "kk!", "k"}) {
			t.Errorf("n1 received %q", got)
		}
		if _, err := voucher.Open(keys[0], c.ca.ClusterID(), "node:n1", n1.newest().GetVoucher()); err != nil {
			t.Errorf("the voucher of n1 is not signed with the new key: %v", err)
		}
		if got := gossip.Load(); got == nil || !slices.EqualFunc(*got, keys, bytes.Equal) {
			t.Errorf("control's gossip verifies vouchers with %v", got)
		}
		// If n1 restarted, it would find the new signature on disk.
		testenv.Eventually(t, "n1 has the new signature", func() bool { _, err := bundle.VerifyRelease(keys, n1.Applied()); return err == nil })
		checkRevision(t, c, 1, n1.Node)
		n2.Connect(serving(c, registeredPeer(t, c, "n2")))
		testenv.Eventually(t, "n2 has the new signature", func() bool { _, err := bundle.VerifyRelease(keys, n2.Applied()); return err == nil })
		testenv.Eventually(t, "n2 trusts the new key", releaseSettled(c))
		mustApply(t, c, document(2))
		checkRevision(t, c, 2, n1.Node, n2.Node)
		if got := trail(t, c, "alice"); !slices.Equal(got, []string{"RotateReleaseKey new key " + begun.New + " is distributed: done"}) {
			t.Errorf("the audit trail has %q", got)
		}
		if _, err := c.ReleaseKeys.Cancel(t.Context()); !errors.Is(err, access.ErrReleaseKey) {
			t.Errorf("a key in use is withdrawn: %v", err)
		}
		var events []string
		recent, _ := c.Journal.Recent(1000)
		for _, e := range recent {
			if strings.HasPrefix(string(e.Kind), "key-") || strings.HasPrefix(string(e.Kind), "revision-restored") {
				events = append(events, string(e.Kind)+" "+e.Subject)
			}
		}
		if !slices.Equal(events, []string{"key-rotated revision 1", "key-rotated release.key"}) {
			t.Errorf("the events are %q", events)
		}
	})
}

// An older node blocks the rotation and is reported by name.
func TestReleaseKeyWaitsForOlderNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n1, old := newTrustingNode("n1"), &fleettest.Node{Name: "old"}
		join(t, c, n1.Node, old)
		testenv.Eventually(t, "n1 has the first key", func() bool { return len(n1.story()) > 0 })
		step := stepByStep(t, c)
		before := rotateReleaseKey(t, c)
		step()
		testenv.Eventually(t, "only the old node is waited for", func() bool {
			return slices.Equal(c.ReleaseKeys.Status().PendingNodes, []string{"old"})
		})
		step()
		if _, running, err := c.ReleaseKeys.Rotate(t.Context()); err != nil || !running {
			t.Errorf("a second rotation: %v, %v", running, err)
		}
		back, err := c.ReleaseKeys.Cancel(t.Context())
		if err != nil || back.Stage != keyring.Settled || back.Key != before.Key || back.New != "" {
			t.Errorf("%+v, %v", back, err)
		}
		step()
		testenv.Eventually(t, "n1 has dropped the new key", func() bool { return slices.Equal(n1.story(), []string{"k", "kk", "k"}) })
	})
}

// If a crash leaves release.key inconsistent with the log, the next start completes the step.
func TestReleaseKeyRotationContinuesAfterACrashInEachStep(t *testing.T) {
	old, next := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	for _, test := range []struct {
		name string
		ring keyring.Ring
		disk [][]byte
		want []byte
	}{
		{"installed, not on disk", keyring.Ring{Keys: [][]byte{old, next}, Stage: keyring.Install}, [][]byte{old}, next},
		{"in use, not on disk", keyring.Ring{Keys: [][]byte{next, old}, Stage: keyring.Use}, [][]byte{old, next}, next},
		{"alone, not on disk", keyring.Ring{Keys: [][]byte{next}}, [][]byte{next, old}, next},
		{"withdrawn, still on disk", keyring.Ring{Keys: [][]byte{old}}, [][]byte{old, next}, old},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			testenv.Bubble(t, func(t *testing.T) {
				o := optionsFor(t.TempDir())
				c := start(t, o)
				n1 := newTrustingNode("n1")
				peer := enrol(t, c, "n1")
				n1.Connect(serving(c, peer))
				mustApply(t, c, document(1))
				c.stopLoops()
				c.loops.Wait()
				if err := c.store.SetReleaseKeys(t.Context(), test.ring, nil); err != nil {
					t.Fatal(err)
				}
				if err := c.ca.SetReleaseKeys(test.disk); err != nil {
					t.Fatal(err)
				}
				n1.Close()
				if err := c.Stop(); err != nil {
					t.Fatal(err)
				}
				c = start(t, o)
				connect(t, c, peer, n1.Node)
				testenv.Eventually(t, "one key is left", releaseSettled(c))
				if got := c.ca.ReleaseSeeds(); len(got) != 1 || !bytes.Equal(got[0], test.want) {
					t.Errorf("%d keys are in use, or the wrong one", len(got))
				}
				mustApply(t, c, document(2))
				checkRevision(t, c, 2, n1.Node)
				path := filepath.Join(o.DataDir, identity.DirectoryName, identity.ReleaseFile)
				if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
					t.Errorf("%v, %v", info, err)
				}
			})
		})
	}
}

// An apply signed with the old key must complete before the nodes drop that key.
func TestReleaseKeyRotationWaitsForAnApply(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		step := stepByStep(t, c)
		rotateReleaseKey(t, c)
		release, err := c.rolloutLock.Acquire(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		step()
		if got := c.ReleaseKeys.Status().Stage; got != keyring.Install {
			t.Errorf("the stage is %s during an apply", got)
		}
		release()
		step()
		if got := c.ReleaseKeys.Status().Stage; got != keyring.Use {
			t.Errorf("the stage is %s after the apply", got)
		}
	})
}
