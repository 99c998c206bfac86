package bundle

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// diskModel predicts the contents of a directory after a power failure. Names are durable once the directory
// is synced, and data once the file is synced. Everything else may be lost or corrupted.
type diskModel struct {
	names   map[string]*inode // durable
	pending []func(map[string]*inode)
}

type inode struct{ safe, written []byte }

// modelOf returns the model of a directory whose content is durable.
func modelOf(t *testing.T, path string) *diskModel {
	t.Helper()
	m := &diskModel{names: map[string]*inode{}}
	entries, err := os.ReadDir(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		data, err := os.ReadFile(filepath.Join(path, e.Name()))
		if err != nil {
			t.Fatal(err)
		}
		m.names[e.Name()] = &inode{data, data}
	}
	return m
}

// seen returns the directory as the process sees it.
func (m *diskModel) seen() map[string]*inode {
	names := maps.Clone(m.names)
	for _, change := range m.pending {
		change(names)
	}
	return names
}

func (m *diskModel) set(name string, to *inode) {
	m.pending = append(m.pending, func(names map[string]*inode) { names[filepath.Base(name)] = to })
}

func (m *diskModel) create(name string)   { m.set(name, &inode{}) }
func (m *diskModel) link(from, to string) { m.set(to, m.seen()[filepath.Base(from)]) }

func (m *diskModel) remove(name string) {
	m.pending = append(m.pending, func(names map[string]*inode) { delete(names, filepath.Base(name)) })
}

func (m *diskModel) write(name string, data []byte) {
	file := m.seen()[filepath.Base(name)]
	file.written = append(file.written, data...)
}

func (m *diskModel) overwrite(name string, data []byte, offset int64) {
	copy(m.seen()[filepath.Base(name)].written[offset:], data)
}

func (m *diskModel) fsync(name string) {
	file := m.seen()[filepath.Base(name)]
	file.safe = slices.Clone(file.written)
}

func (m *diskModel) sync() { m.names, m.pending = m.seen(), nil }

// cuts returns every state that a power failure could leave the directory in: any subset of the unsynced
// changes, with unsynced data missing, truncated or zeroed.
func (m *diskModel) cuts() []map[string][]byte {
	var out []map[string][]byte
	known := map[string]bool{}
	for chosen := range 1 << len(m.pending) {
		names := maps.Clone(m.names)
		for i, change := range m.pending {
			if chosen&(1<<i) != 0 {
				change(names)
			}
		}
		for _, loss := range []func([]byte) []byte{
			func([]byte) []byte { return nil },
			func(written []byte) []byte { return written[:len(written)/2] },
			func(written []byte) []byte { return make([]byte, len(written)) },
		} {
			content := map[string][]byte{}
			for name, file := range names {
				if content[name] = file.written; !bytes.Equal(file.safe, file.written) {
					content[name] = loss(file.written)
				}
			}
			if key := fmt.Sprint(content); !known[key] {
				known[key] = true
				out = append(out, content)
			}
		}
	}
	return out
}

// TestPowerCutLeavesTheOldOrTheNewBundle simulates a power failure after every step, for every combination of
// kept, lost and corrupted unsynced changes.
func TestPowerCutLeavesTheOldOrTheNewBundle(t *testing.T) {
	testenv.SkipIfRace(t, "it makes this simulation too slow")
	for _, p := range pasts() {
		t.Run(p.name, func(t *testing.T) {
			f := &faultyDisk{at: -1}
			d, path := p.open(t, f)
			f.model = modelOf(t, path)
			marked, cuts := false, 0
			cut := func(committed bool) {
				for _, content := range f.model.cuts() {
					cuts++
					left := t.TempDir()
					for name, data := range content {
						if err := os.WriteFile(filepath.Join(left, name), data, 0o600); err != nil {
							t.Fatal(err)
						}
					}
					p.check(t, left, fmt.Sprintf("cut %d, after step %d, %s", cuts, len(f.steps), f.steps[len(f.steps)-1]),
						marked, committed)
				}
			}
			f.done = func() { cut(false) }
			if err := p.write(t, d, func() { marked = true }); err != nil {
				t.Fatal(err)
			}
			cut(true)
			if cuts < 40 {
				t.Errorf("only %d cuts", cuts)
			}
		})
	}
}
