package store

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/keyring"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestCAsReplaceOnlyTheExpectedOnes(t *testing.T) {
	s := sampleState(t)
	before := written(t, s)
	stale := sha256.Sum256([]byte("old"))
	for name, c := range map[string][]byte{"none": nil, "another": stale[:]} {
		if err := s.apply(setAuthorities(c, "newer")); !errors.Is(err, ErrConflict) || !bytes.Equal(written(t, s), before) {
			t.Errorf("%s: %v", name, err)
		}
	}
	current := sha256.Sum256([]byte("new"))
	if err := s.apply(setAuthorities(current[:])); err == nil {
		t.Error("a cluster without an authority was made")
	}
	if err := s.apply(setAuthorities(current[:], "a", "b", "c")); err == nil {
		t.Error("three were taken")
	}
	mustApply(t, s, setAuthorities(current[:], "new"))
	again, err := readSnapshot(bytes.NewReader(written(t, s)), nil)
	if err != nil || len(again.cas) != 1 || string(again.cas[0].Key) != "key of new" {
		t.Errorf("restored: %v, %v", again, err)
	}
}

func TestCAsAreStoredEncrypted(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	if len(s.CAs()) != 0 {
		t.Fatal("there are some at the beginning")
	}
	first := []CA{{[]byte("new"), []byte("key of new")}, {[]byte("old"), []byte("key of old")}}
	if err := s.SetCAs(t.Context(), first, nil); err != nil {
		t.Fatal(err)
	}
	if err := s.SetCAs(t.Context(), first[:1], nil); !errors.Is(err, ErrConflict) {
		t.Errorf("got %v", err)
	}
	if err := s.SetCAs(t.Context(), first[:1], s.CAs()); err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	if got := openIn(t, dir).CAs(); len(got) != 1 || string(got[0].Certificate) != "new" {
		t.Errorf("got %q", got)
	}
}

func TestGossipKeysReplaceOnlyTheExpectedOnes(t *testing.T) {
	s := sampleState(t)
	before := written(t, s)
	current := ringOf(keyring.Install, "old", "new").Digest()
	for name, c := range map[string]*storev1.Command{
		"none":    setGossipKeys(nil, keyring.Use, "new", "old"),
		"another": setGossipKeys(ringOf(keyring.Use, "new", "old").Digest(), keyring.Use, "new", "old"),
	} {
		if err := s.apply(c); !errors.Is(err, ErrConflict) || !bytes.Equal(written(t, s), before) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := s.apply(setGossipKeys(current, keyring.Use)); err == nil || !bytes.Equal(written(t, s), before) {
		t.Errorf("a cluster without a key was made: %v", err)
	}
	unknown := setGossipKeys(current, keyring.Use, "new", "old")
	unknown.GetSetGossipKeys().GetKeys().Stage = 7
	if err := s.apply(unknown); err == nil || !bytes.Equal(written(t, s), before) {
		t.Errorf("an unknown stage was accepted: %v", err)
	}
	mustApply(t, s, setGossipKeys(current, keyring.Use, "new", "old"))
	again, err := readSnapshot(bytes.NewReader(written(t, s)), nil)
	if err != nil || again.gossip == nil || again.gossip.Stage != keyring.Use || !again.gossip.Since.Equal(someTime) ||
		!bytes.Equal(again.gossip.Digest(), ringOf(keyring.Use, "new", "old").Digest()) {
		t.Errorf("restored: %v, %v", again, err)
	}
}

// During an upgrade, some control nodes still run the older version.
func TestOlderControlsReadTheLogUntilAGossipKeyChanges(t *testing.T) {
	version := func(c *storev1.Command) uint32 {
		data, err := testSeal.encodeCommand(proto.Clone(c).(*storev1.Command))
		if err != nil {
			t.Fatal(err)
		}
		back, err := testSeal.decodeCommand(data)
		if err != nil {
			t.Fatal(err)
		}
		return back.GetVersion()
	}
	if got := version(putContext(9, "dora", someTime)); got != 3 {
		t.Errorf("a command that they know is of version %d", got)
	}
	if got := version(setGossipKeys(nil, keyring.Settled, "a")); got != 4 {
		t.Errorf("a change of the key is of version %d", got)
	}
	s := newState()
	if got := readRecords(t, written(t, s))[0].GetHeader().GetVersion(); got != oldSnapshotVersion {
		t.Errorf("a snapshot that they know is of version %d", got)
	}
	mustApply(t, s, setGossipKeys(nil, keyring.Settled, "a"))
	if got := readRecords(t, written(t, s))[0].GetHeader().GetVersion(); got != gossipKeysVersion {
		t.Errorf("a snapshot with keys is of version %d", got)
	}
}

func TestGossipKeysAreStoredEncryptedWithTheirAuditEntry(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	if s.GossipKeys() != nil {
		t.Fatal("there are some at the beginning")
	}
	first := ringOf(keyring.Install, "old", "new")
	ctx, _ := audit.Begin(t.Context(), "alice", "admin", "", "RotateGossipKey")
	if err := s.SetGossipKeys(ctx, first, nil); err != nil {
		t.Fatal(err)
	}
	if err := s.SetGossipKeys(t.Context(), first, nil); !errors.Is(err, ErrConflict) {
		t.Errorf("got %v", err)
	}
	if err := s.SetGossipKeys(t.Context(), ringOf(keyring.Use, "new", "old"), s.GossipKeys()); err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err == nil && bytes.Contains(data, first.Keys[0]) {
			t.Errorf("%s holds a key as it is", file)
		}
	}
	s = openIn(t, dir)
	got := s.GossipKeys()
	if got == nil || got.Stage != keyring.Use || !bytes.Equal(got.Digest(), ringOf(keyring.Use, "new", "old").Digest()) {
		t.Errorf("got %+v", got)
	}
	if _, entries := s.Audit(); len(entries) != 1 || entries[0].Actor != "alice" {
		t.Errorf("the trail is %+v", entries)
	}
}

func TestRestoreKeepsTheCurrentGossipKeys(t *testing.T) {
	s := openIn(t, t.TempDir())
	mustCommit(t, s, map[string]string{"a": "one"}, "one")
	if err := s.SetGossipKeys(t.Context(), ringOf(keyring.Install, "old", "new"), nil); err != nil {
		t.Fatal(err)
	}
	r, err := readBackup(s, backup(t, s))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.SetGossipKeys(t.Context(), ringOf(keyring.Use, "new", "old"), s.GossipKeys()); err != nil {
		t.Fatal(err)
	}
	if err := s.Restore(t.Context(), r, 0, signAgain); err != nil {
		t.Fatal(err)
	}
	if got := s.GossipKeys(); got == nil || got.Stage != keyring.Use || len(got.Keys) != 2 {
		t.Errorf("got %+v", got)
	}
}

func TestReleaseKeysReplaceOnlyTheExpectedOnes(t *testing.T) {
	s := openIn(t, t.TempDir())
	if ring, err := s.ReleaseKeys(); ring != nil || err != nil {
		t.Errorf("a new store has %+v, %v", ring, err)
	}
	first, second := ringOf(keyring.Install, "old", "new"), ringOf(keyring.Use, "new", "old")
	if err := s.SetReleaseKeys(t.Context(), first, nil); err != nil {
		t.Fatal(err)
	}
	for name, replaced := range map[string]*keyring.Ring{"none": nil, "another": &second} {
		if err := s.SetReleaseKeys(t.Context(), second, replaced); !errors.Is(err, ErrConflict) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := s.SetReleaseKeys(t.Context(), second, &first); err != nil {
		t.Fatal(err)
	}
	if got, err := s.ReleaseKeys(); err != nil || got.Stage != keyring.Use || string(got.Digest()) != string(second.Digest()) {
		t.Errorf("got %+v, %v", got, err)
	}
}

// A restore must not bring back a stolen key that has since been rotated.
func TestBackupHasNoReleaseKeys(t *testing.T) {
	s := openIn(t, t.TempDir())
	mustCommit(t, s, map[string]string{"a": "one"}, "one")
	if err := s.SetReleaseKeys(t.Context(), ringOf(keyring.Settled, "stolen"), nil); err != nil {
		t.Fatal(err)
	}
	r, err := readBackup(s, backup(t, s))
	if err != nil {
		t.Fatal(err)
	}
	if got := r.state.kept.value(releaseKeysEntry); got != nil {
		t.Errorf("the backup has %x", got)
	}
	current, _ := s.ReleaseKeys()
	if err := s.SetReleaseKeys(t.Context(), ringOf(keyring.Settled, "new"), current); err != nil {
		t.Fatal(err)
	}
	if err := s.Restore(t.Context(), r, 0, signAgain); err != nil {
		t.Fatal(err)
	}
	if got, err := s.ReleaseKeys(); err != nil || string(got.Keys[0]) != string(ringOf(keyring.Settled, "new").Keys[0]) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestUnreadableReleaseKeysStay(t *testing.T) {
	s := openIn(t, t.TempDir())
	if err := s.PutEntry(t.Context(), releaseKeysEntry, []byte("a later form"), nil); err != nil {
		t.Fatal(err)
	}
	if ring, err := s.ReleaseKeys(); err == nil {
		t.Errorf("got %+v", ring)
	}
	if err := s.SetReleaseKeys(t.Context(), ringOf(keyring.Settled, "new"), nil); err == nil {
		t.Error("the entry was replaced")
	}
}

func sealKeyOf(fill byte) []byte { return bytes.Repeat([]byte{fill}, SealKeyBytes) }

// reseal switches s to the new key only. Like a control node, the leader pads the log until a follower
// is done, because one that receives a snapshot instead of the padding keeps its old entries.
func reseal(t *testing.T, leader, s *Store, next, old []byte) {
	t.Helper()
	if err := s.Replica.UseSealKeys([][]byte{next, old}); err != nil {
		t.Fatal(err)
	}

	var padded time.Time
	testenv.Eventually(t, "everything is encrypted with the new key", func() bool {
		if padded.IsZero() || s != leader && time.Since(padded) > 5*time.Second {
			if err := leader.Replica.PadLog(t.Context()); err != nil {
				t.Fatal(err)
			}
			padded = time.Now()
		}
		done, err := s.Replica.Reseal(t.Context())
		if err != nil {
			t.Log(err)
		}
		return done
	})
	if err := s.Replica.UseSealKeys([][]byte{next}); err != nil {
		t.Fatal(err)
	}
}

// checkNothingOld fails the test if any file in dir contains data encrypted with key.
func checkNothingOld(t *testing.T, dir string, key []byte) {
	t.Helper()
	old, err := newSealKey(key)
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if bytes.Contains(data, old.id) {
			t.Errorf("%s still has data that the old key encrypts", path)
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func TestResealedStoreOpensWithTheNewKeyOnly(t *testing.T) {
	dir, old, next := t.TempDir(), sealKeyOf(7), sealKeyOf(8)
	s := openIn(t, dir)
	large := strings.Repeat("a body that fills several pages of the log ", 2000)
	for _, text := range []string{"one", "two", "three"} {
		mustCommit(t, s, map[string]string{"a": text, "b": large + text}, text)
	}
	before := backup(t, s)
	reseal(t, s, s, next, old)
	checkNothingOld(t, dir, old)
	if revisions := s.Revisions(); len(revisions) != 3 {
		t.Errorf("the history has %d revisions", len(revisions))
	}
	if got, err := s.Get(1); err != nil || string(got.Document) != "one" {
		t.Errorf("an old revision is %v, %v", got, err)
	}
	mustCommit(t, s, map[string]string{"a": "four"}, "four")
	if _, err := readBackup(s, before); !errors.Is(err, ErrBackupKey) {
		t.Errorf("a backup with the old key: %v", err)
	}
	if r, err := s.ReadBackup("cluster", bytes.NewReader(before), int64(len(before)), old); err != nil || r.Info.Revision != 3 {
		t.Errorf("a backup with the old key, which is known: %v, %v", r, err)
	}
	closeStore(t, s)
	if s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: testKey}); err == nil {
		closeStore(t, s)
		t.Error("the old key opens the store")
	}
	s, err := Open(t.Context(), Options{Dir: dir, Name: "c1", Key: func(bool) ([]byte, error) { return next, nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer closeStore(t, s)
	if active := s.Active(); active == nil || active.Number != 4 {
		t.Errorf("the active revision is %+v", active)
	}
}

func TestSealKeysAreReplacedOnEveryControlWhileOthersWrite(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.commit(map[string]string{"a": "one"}, "one")
		old, next, names := sealKeyOf(7), sealKeyOf(8), []string{"c1", "c2", "c3"}
		c.reportVersions(names...)
		for _, name := range names {
			if err := c.get(name).Replica.UseSealKeys([][]byte{old, next}); err != nil {
				t.Fatal(err)
			}
		}
		// The replicas switch to the new key one at a time. All can write, regardless of which leads.
		for i, name := range names {
			if err := c.get(name).Replica.UseSealKeys([][]byte{next, old}); err != nil {
				t.Fatal(err)
			}
			for _, writer := range names {
				if err := c.get(writer).PutToken(t.Context(), Token{ID: writer + name, Kind: "node", Created: someTime}); err != nil {
					t.Fatalf("%s writes after %d controls: %v", writer, i+1, err)
				}
			}
		}
		leader := c.nameOf(c.leader())
		reseal(t, c.get(leader), c.get(leader), next, old)
		for _, name := range names {
			if name != leader {
				reseal(t, c.get(leader), c.get(name), next, old)
			}
		}
		c.sealKey = next
		for _, name := range names {
			checkNothingOld(t, c.dirs[name], old)
			c.restart(name)
		}
		c.join("c4")
		c.commit(map[string]string{"a": "two"}, "two")
		if got := len(c.leader().Tokens()); got != 9 {
			t.Errorf("%d tokens are stored", got)
		}
	})
}

func TestStoredSealKeysSurviveARestartAndAreNotInBackups(t *testing.T) {
	dir := t.TempDir()
	s := openIn(t, dir)
	ring := keyring.Ring{Keys: [][]byte{sealKeyOf(7), sealKeyOf(8)}, Stage: keyring.Install, Since: someTime}
	if err := s.SetSealKeys(t.Context(), ring, nil); err != nil {
		t.Fatal(err)
	}
	if err := s.SetSealKeys(t.Context(), ring, nil); !errors.Is(err, ErrConflict) {
		t.Errorf("got %v", err)
	}
	r, err := readBackup(s, backup(t, s))
	if err != nil || r.state.seal != nil {
		t.Errorf("the backup has %v, %v", r, err)
	}
	if err := s.Restore(t.Context(), r, 0, signAgain); err != nil { // writes a snapshot
		t.Fatal(err)
	}
	closeStore(t, s)
	s = openIn(t, dir)
	if got := s.SealKeys(); got == nil || got.Stage != keyring.Install || !slices.EqualFunc(got.Keys, ring.Keys, bytes.Equal) {
		t.Errorf("got %+v", got)
	}
}

// A replica that was offline receives a snapshot, which leaves a gap in its log.
func TestReturningControlReplacesItsSealKey(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		old, next := sealKeyOf(7), sealKeyOf(8)
		for _, s := range c.stores {
			if err := s.Replica.UseSealKeys([][]byte{next, old}); err != nil {
				t.Fatal(err)
			}
		}
		away := "c1"
		if c.nameOf(c.leader()) == away {
			away = "c2"
		}
		c.stop(away)
		leader := c.nameOf(c.leader())
		for range 2 {
			if err := c.get(leader).Replica.PadLog(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		reseal(t, c.get(leader), c.get(leader), next, old)
		for name, s := range c.stores {
			if name != leader {
				reseal(t, c.get(leader), s, next, old)
			}
		}
		c.sealKey = slices.Concat(next, old)
		c.open(away, "")
		c.commit(map[string]string{"a": "two"}, "two")
		reseal(t, c.leader(), c.get(away), next, old)
		checkNothingOld(t, c.dirs[away], old)
	})
}

// A snapshot that replaces the padding does not remove a follower's old entries.
func TestControlThatMissedThePaddingReplacesItsSealKey(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := newTrio(t, "c1", "c2", "c3")
		c.commit(map[string]string{"a": "one"}, "one")
		old, next := sealKeyOf(7), sealKeyOf(8)
		leader, away := c.leader(), "c1"
		if c.nameOf(leader) == away {
			away = "c2"
		}
		c.stop(away)
		for _, s := range c.stores {
			if err := s.Replica.UseSealKeys([][]byte{next, old}); err != nil {
				t.Fatal(err)
			}
		}
		reseal(t, leader, leader, next, old)

		c.sealKey = slices.Concat(next, old)
		returned := c.open(away, "")
		snapshot, _ := leader.Replica.Applied()
		testenv.Eventually(t, "the snapshot arrives", func() bool {
			applied, _ := returned.Replica.Applied()
			return applied >= snapshot
		})
		if done, err := returned.Replica.Reseal(t.Context()); done || err != nil {
			t.Fatalf("before more padding: got %t, %v", done, err)
		}

		reseal(t, c.leader(), returned, next, old)
		checkNothingOld(t, c.dirs[away], old)
	})
}
