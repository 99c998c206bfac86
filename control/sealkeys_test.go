package control

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/keyring"
)

func sealSettled(c *Control) func() bool {
	return func() bool {
		s := c.SealKeys.Status()
		return s.Stage == keyring.Settled && len(s.PendingControls) == 0
	}
}

func storedSealKeys(t *testing.T, dir string) [][]byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, identity.DirectoryName, identity.SealFile))
	if err != nil {
		t.Fatal(err)
	}
	keys, err := identity.ParseKeys(data)
	if err != nil {
		t.Fatal(err)
	}
	return keys
}

func TestSealKeyRotationLeavesOneNewKey(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		o := optionsFor(t.TempDir())
		c := start(t, o)
		testenv.Eventually(t, "the first key is in use", sealSettled(c))
		before, old := c.SealKeys.Status(), storedSealKeys(t, o.DataDir)
		ctx, _ := audit.Begin(t.Context(), "alice", "admin", "", "RotateSealKey")
		begun, running, err := c.SealKeys.Rotate(ctx)
		if err != nil || running || begun.Key != before.Key || begun.New == "" {
			t.Fatalf("%+v, %v, %v", begun, running, err)
		}
		testenv.Eventually(t, "the new key is alone", sealSettled(c))
		after, fresh := c.SealKeys.Status(), storedSealKeys(t, o.DataDir)
		if after.Key != begun.New || len(fresh) != 1 || bytes.Equal(fresh[0], old[0]) || keyring.KeyID(fresh[0]) != after.Key {
			t.Errorf("%+v after %+v, with %d keys on disk", after, begun, len(fresh))
		}
		if got := trail(t, c, "alice"); !slices.Equal(got, []string{"RotateSealKey new key " + begun.New + " is distributed: done"}) {
			t.Errorf("the audit trail has %q", got)
		}
		if _, err := c.SealKeys.Cancel(t.Context()); !errors.Is(err, access.ErrSealKey) {
			t.Errorf("a key in use is withdrawn: %v", err)
		}
		if err := c.Stop(); err != nil {
			t.Fatal(err)
		}
		again := start(t, o)
		if got := again.SealKeys.Status(); got.Key != after.Key || got.Stage != keyring.Settled {
			t.Errorf("after a restart: %+v", got)
		}
	})
}

// If a crash leaves seal.key inconsistent with the log, the next start completes the step.
func TestSealKeyRotationContinuesAfterACrashInEachStep(t *testing.T) {
	t.Parallel()
	old, next := bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)
	for _, test := range []struct {
		name string
		ring keyring.Ring
		disk [][]byte
	}{
		{"installed, not on disk", keyring.Ring{Keys: [][]byte{old, next}, Stage: keyring.Install}, [][]byte{old}},
		{"in use, not on disk", keyring.Ring{Keys: [][]byte{next, old}, Stage: keyring.Use}, [][]byte{old, next}},
		{"alone, not on disk", keyring.Ring{Keys: [][]byte{next}}, [][]byte{next, old}},
		{"withdrawn, still on disk", keyring.Ring{Keys: [][]byte{old}}, [][]byte{old, next}},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				o := optionsFor(t.TempDir())
				c := start(t, o)
				first := storedSealKeys(t, o.DataDir)[0]
				own := func(keys [][]byte) [][]byte { // the test's old key is the cluster's first one
					keys = slices.Clone(keys)
					for i := range keys {
						if bytes.Equal(keys[i], old) {
							keys[i] = first
						}
					}
					return keys
				}
				c.stopLoops()
				c.loops.Wait()
				test.ring.Keys = own(test.ring.Keys)
				if err := c.store.SetSealKeys(t.Context(), test.ring, nil); err != nil {
					t.Fatal(err)
				}
				if err := c.ca.SetSealKeys(own(test.disk)); err != nil {
					t.Fatal(err)
				}
				if err := c.Stop(); err != nil {
					t.Fatal(err)
				}
				c = start(t, o)
				testenv.Eventually(t, "one key is left", sealSettled(c))
				want := next
				if strings.HasPrefix(test.name, "withdrawn") {
					want = first
				}
				if got := storedSealKeys(t, o.DataDir); len(got) != 1 || !bytes.Equal(got[0], want) {
					t.Errorf("%d keys are on disk, or the wrong one", len(got))
				}
			})
		})
	}
}
