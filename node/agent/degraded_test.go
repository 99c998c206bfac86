package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node/nodetest"
)

// dataDirWithDamagedIdentity returns a data directory with a corrupt identity file and revision 1, which has
// the route /1.
func dataDirWithDamagedIdentity(t *testing.T, s *fakeControl) (dir string) {
	t.Helper()
	dir = t.TempDir()
	store(t, dir, s, bundleOf(t, "/1"))
	if err := s.identity(t).save(dir); err != nil {
		t.Fatal(err)
	}
	if r := boot(t, s, dir); r.revision() != 1 {
		t.Fatalf("the node serves revision %d", r.revision())
	}
	if err := os.WriteFile(filepath.Join(dir, IdentityFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestNodeWithACorruptIdentityServesItsBundle(t *testing.T) {
	s := newFakeControl(t)
	dir := dataDirWithDamagedIdentity(t, s)
	_, why := LoadIdentity(dir)
	if why == nil {
		t.Fatal("the identity is not damaged")
	}
	witness, err := DegradedIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	r := newTestAgent(t, s, testOptions{dir: dir, identity: witness})
	if r.revision() != 1 {
		t.Fatalf("the node serves revision %d", r.revision())
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.RunDegraded(ctx, why)
	}()
	testenv.Eventually(t, "the log says why", func() bool {
		return r.log.Has("cannot connect to a control node") && r.log.Has("remove the file and start the node with a join token")
	})
	cancel()
	<-done
	select {
	case <-s.streams:
		t.Error("it opened a stream")
	default:
	}
	if r.revision() != 1 {
		t.Errorf("in the end the node serves revision %d", r.revision())
	}
}

func TestCorruptIdentityIsLoggedRegularly(t *testing.T) {
	directory, err := bundle.OpenDirectory(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	testenv.Bubble(t, func(t *testing.T) {
		log := &nodetest.Journal{}
		a := &Agent{options: Options{Logger: log.Logger(), Now: time.Now}}
		a.disk = diskState{directory: directory, trial: openTrial(directory, time.Now, log.Logger())}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour+time.Minute)
		defer cancel()
		a.RunDegraded(ctx, errors.New("it is damaged"))
		if n := strings.Count(log.String(), "level=ERROR"); n != 7 {
			t.Errorf("logged %d times in an hour:\n%s", n, log.String())
		}
	})
}

func TestDegradedIdentityRejectsForeignSignatures(t *testing.T) {
	s, other := newFakeControl(t), newFakeControl(t)
	dir := dataDirWithDamagedIdentity(t, s)
	store(t, dir, other, bundleOf(t, "/foreign"), bundleOf(t, "/foreign-too"))
	witness, err := DegradedIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if r := newTestAgent(t, s, testOptions{dir: dir, identity: witness}); r.node.Applied() != nil ||
		!r.log.Has(bundle.ErrSignature.Error()) {
		t.Errorf("it serves %v and says\n%s", r.node.Applied(), r.log)
	}
}

func TestInvalidReleaseKeyIsRejected(t *testing.T) {
	s := newFakeControl(t)
	dir := dataDirWithDamagedIdentity(t, s)
	path := filepath.Join(dir, releaseKeyFile)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string]string{
		"empty": "", "cut": string(good[:len(good)/2]), "of another kind": strings.ReplaceAll(string(good), "PUBLIC", "PRIVATE"),
		"two": string(good) + string(good), "endless": strings.Repeat("-", 1<<20),
	} {
		if err := os.WriteFile(path, []byte(data), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := DegradedIdentity(dir, "n1"); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: %v", name, err)
		}
	}
	// The next start with an intact identity repairs the file.
	newTestAgent(t, s, testOptions{dir: dir, identity: s.identity(t)})
	if now, err := os.ReadFile(path); err != nil || string(now) != string(good) {
		t.Errorf("%v, the file holds\n%s", err, now)
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if _, err := DegradedIdentity(dir, "n1"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without one: %v", err)
	}
}

func FuzzParseReleaseKey(f *testing.F) {
	f.Add([]byte("-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAGb9ECWmEzf6FQbrBZ9w7lshQhqowtrbLDFw4rXAxZuE=\n-----END PUBLIC KEY-----\n"))
	f.Add([]byte("-----BEGIN PUBLIC KEY-----\n-----END PUBLIC KEY-----\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		if key, err := parseReleaseKey(data); err == nil && len(key) != 32 {
			t.Errorf("a key of %d bytes was taken", len(key))
		}
	})
}
