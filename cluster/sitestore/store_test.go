package sitestore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/site"
)

// put stores a site with one file for each content.
func put(t *testing.T, s *Store, contents ...string) *site.Manifest {
	t.Helper()
	m, byPath := &site.Manifest{}, map[string]string{}
	for i, content := range contents {
		f := site.File{Path: fmt.Sprintf("%05d", i), Size: int64(len(content)), Sum: sha256.Sum256([]byte(content))}
		m.Files, byPath[f.Path] = append(m.Files, f), content
	}
	err := s.add(m, false, func(to io.Writer, files site.Selection) error {
		for f := range m.Selected(files) {
			io.WriteString(to, byPath[f.Path])
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestFilesAroundTheWriteSize(t *testing.T) {
	s := New(t.TempDir())
	contents := []string{strings.Repeat("a", writeSize+1), "b", strings.Repeat("c", writeSize), ""}
	for i, f := range put(t, s, contents...).Files {
		if got, err := os.ReadFile(s.object(f.Sum)); string(got) != contents[i] {
			t.Errorf("file %d: got %d bytes and %v, want %d bytes", i, len(got), err, len(contents[i]))
		}
	}
}

func TestPullTransfersOnlyMissingFiles(t *testing.T) {
	from, to := New(t.TempDir()), New(t.TempDir())
	put(t, to, "shared")
	m := put(t, from, "shared", "new", "new", "")
	var sent strings.Builder
	for range 2 {
		err := to.Pull(m.ID(), func(w io.Writer, id site.ID, files site.Selection) error {
			if files != nil {
				w = io.MultiWriter(w, &sent)
			}
			return from.Send(w, id, files)
		})
		if err != nil || !to.Complete(m.ID()) || sent.String() != "new" {
			t.Fatalf("got error %v, complete %v, content %q; want only \"new\"", err, to.Complete(m.ID()), sent.String())
		}
	}
}

func TestPullRejectsWrongData(t *testing.T) {
	from := New(t.TempDir())
	m, other := put(t, from, "content"), put(t, from, "other")
	withContent := func(content string) Sender {
		return func(w io.Writer, id site.ID, files site.Selection) error {
			if files == nil {
				return from.Send(w, id, nil)
			}
			_, err := io.WriteString(w, content)
			return err
		}
	}
	for name, sender := range map[string]Sender{
		"another manifest": func(w io.Writer, _ site.ID, files site.Selection) error { return from.Send(w, other.ID(), files) },
		"wrong content":    withContent("CONTENT"),
		"short content":    withContent("con"),
	} {
		to := New(t.TempDir())
		if err := to.Pull(m.ID(), sender); err == nil || to.Contains(m.ID()) || to.Has(m.Files[0]) {
			t.Errorf("%s: got error %v, site stored %v, file stored %v", name, err, to.Contains(m.ID()), to.Has(m.Files[0]))
		}
	}
}

func TestSendDeletesCorruptFile(t *testing.T) {
	s := New(t.TempDir())
	m := put(t, s, "content")
	if err := os.WriteFile(s.object(m.Files[0].Sum), []byte("CONTENT"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := s.Send(io.Discard, m.ID(), site.Selection{1}); !errors.Is(err, ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
	if s.Complete(m.ID()) {
		t.Error("the site still counts as complete")
	}
}

func TestCollect(t *testing.T) {
	s := New(t.TempDir())
	kept, held, unused := put(t, s, "shared", "kept"), put(t, s, "held"), put(t, s, "shared", "unused")
	collect := func() {
		t.Helper()
		if err := s.Collect(func() []site.ID { return []site.ID{kept.ID()} }); err != nil {
			t.Fatal(err)
		}
	}
	release := s.Hold(held)
	collect()
	if !s.Complete(kept.ID()) || !s.Complete(held.ID()) {
		t.Error("a kept or held site was damaged")
	}
	if s.Contains(unused.ID()) || s.Has(unused.Files[1]) {
		t.Error("the unused site remains")
	}
	release()
	if collect(); s.Has(held.Files[0]) {
		t.Error("the released site remains")
	}
}

func TestCollectKeepsInterruptedTransfer(t *testing.T) {
	s := New(t.TempDir())
	arrived := put(t, s, "first").Files[0]
	m := put(t, New(t.TempDir()), "first", "second")
	if err := s.Receive(m, s.Missing(m), strings.NewReader("sec")); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Fatalf("got %v, want an unexpected EOF", err)
	}
	if err := s.Collect(func() []site.ID { return nil }); err != nil || !s.Has(arrived) {
		t.Errorf("got error %v, file kept %v; want the file kept", err, s.Has(arrived))
	}
}

func lose(t *testing.T, s *Store, files ...site.File) {
	t.Helper()
	for _, f := range files {
		if err := os.Remove(s.object(f.Sum)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFetchCombinesIncompleteSources(t *testing.T) {
	a, b, to := New(t.TempDir()), New(t.TempDir()), New(t.TempDir())
	m := put(t, a, "1", "2", "3", "4")
	put(t, b, "1", "2", "3", "4")
	lose(t, a, m.Files[0], m.Files[2])
	lose(t, b, m.Files[1], m.Files[3])
	if err := to.Fetch(t.Context(), m.ID(), []Peer{{"a", a.Send}}); !errors.Is(err, ErrNotFound) || to.Contains(m.ID()) {
		t.Errorf("from one source: got error %v, site stored %v; want ErrNotFound", err, to.Contains(m.ID()))
	}
	if err := to.Fetch(t.Context(), m.ID(), []Peer{{"b", b.Send}}); err != nil || !to.Complete(m.ID()) {
		t.Errorf("from both: got error %v, complete %v", err, to.Complete(m.ID()))
	}
}

func TestRepairRetriesAndReports(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s, other := New(t.TempDir()), New(t.TempDir())
		m := put(t, s, "1", "2", "3")
		needed := []site.ID{m.ID()}
		run := func(d time.Duration) (failures int) {
			for range d / RepairInterval {
				if s.Repair(context.Background(), needed, func() []Peer { return []Peer{{"other", other.Send}} }) != nil {
					failures++
				}
				time.Sleep(RepairInterval)
			}
			return failures
		}
		if got := s.Incomplete(needed); len(got) != 1 {
			t.Errorf("before the first check: got %v, want the site", got)
		}
		if run(time.Second); s.Incomplete(needed) != nil {
			t.Errorf("got %v for a complete site", s.Incomplete(needed))
		}

		lose(t, s, m.Files[1:]...)
		if got := run(time.Minute); got != 1 {
			t.Errorf("the same failure was returned %d times, want once", got)
		}
		got := s.Incomplete(needed)
		if len(got) != 1 || got[0].GetFiles() != 2 || !strings.HasPrefix(got[0].GetError(), "from other: ") {
			t.Errorf("got %v, want 2 files missing, with the source's error", got)
		}

		put(t, other, "1", "2", "3")
		if run(5 * time.Second); s.Incomplete(needed) != nil || !s.Complete(m.ID()) {
			t.Errorf("after the source got the files: got %v, complete %v", s.Incomplete(needed), s.Complete(m.ID()))
		}
	})
}
