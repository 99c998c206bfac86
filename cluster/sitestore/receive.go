package sitestore

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/config/site"
)

// Received files are synced in batches. An interrupted transfer resumes after the last complete file.
const (
	batchFiles = 2000
	batchBytes = 64 << 20
)

// writeSize is the size of a write to a stored file. Linux sizes the page cache's folios by the
// write, up to 2 MiB, and large folios make sendfile cheaper.
const writeSize = 2 << 20

// Hold protects a manifest's files from [Store.Collect] until release is called. Call it before [Store.Missing].
func (s *Store) Hold(m *site.Manifest) (release func()) {
	own := new(*m) // unique map key, since callers may share m
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receiving[own] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.receiving, own)
	}
}

// Receive reads the selected files from content and then stores the site. The other files must already be
// stored, and the caller must have called [Store.Hold].
func (s *Store) Receive(m *site.Manifest, files site.Selection, content io.Reader) error {
	err := s.receive(m, files, content)
	s.mu.Lock()
	defer s.mu.Unlock()
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		s.interrupted = nil
	} else if err != nil {
		s.interrupted, s.resumeBy = m, time.Now().Add(resumeTime)
	}
	return err
}

// resumeTime is how long the files of an interrupted transfer are kept.
const resumeTime = time.Hour

func (s *Store) receive(m *site.Manifest, files site.Selection, content io.Reader) error {
	for _, dir := range []string{s.objects, s.manifests, s.incoming} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return diskError(err)
		}
	}
	if count, size := m.Count(files); count > 0 && !hasSpace(s.incoming, size+int64(count)*blockBytes/2) {
		return fmt.Errorf("%w (%d MiB): %w", ErrDisk, size>>20+1, syscall.ENOSPC)
	}
	dir, err := os.MkdirTemp(s.incoming, "")
	if err != nil {
		return diskError(err)
	}
	defer os.RemoveAll(dir)
	var batch []string
	size, buf := int64(0), make([]byte, min(m.Size()+1, 256<<10))
	w := bufio.NewWriterSize(nil, int(min(m.Size()+1, writeSize)))
	for f := range m.Selected(files) {
		name := filepath.Join(dir, f.Sum.String())
		if err := writeVerified(name, content, f, w, buf); err != nil {
			return diskError(cmp.Or(s.commitObjects(batch), err))
		}
		if batch, size = append(batch, name), size+f.Size; len(batch) == batchFiles || size >= batchBytes {
			if err := s.commitObjects(batch); err != nil {
				return diskError(err)
			}
			batch, size = batch[:0], 0
		}
	}
	if err := s.commitObjects(batch); err != nil {
		return diskError(err)
	}
	id := m.ID()
	if _, err := s.Manifest(id); err == nil {
		return nil
	}
	if slices.ContainsFunc(m.Files, func(f site.File) bool { return !s.Has(f) }) {
		return fmt.Errorf("%w: %s is incomplete", ErrNotFound, id.Short())
	}
	name := filepath.Join(dir, string(id))
	if err := os.WriteFile(name, m.Encode(), 0o600); err != nil {
		return diskError(err)
	}
	return diskError(commit([]string{name}, s.manifests))
}

func writeVerified(name string, content io.Reader, f site.File, w *bufio.Writer, buf []byte) error {
	to, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	w.Reset(to)
	return cmp.Or(copyVerified(w, content, f, buf), w.Flush(), to.Close())
}

// commitObjects stores files that were verified as they arrived, and records that they need no second check.
func (s *Store) commitObjects(names []string) error {
	if err := commit(names, s.objects); err != nil {
		return err
	}
	for _, name := range names {
		if file, err := os.Open(filepath.Join(s.objects, filepath.Base(name))); err == nil {
			if stamp, err := StampOf(file); err == nil {
				v := &verification{stamp: stamp}
				v.once.Do(func() {})
				s.verified.Store(filepath.Base(name), v)
			}
			file.Close()
		}
	}
	return nil
}

// commit makes files durable and moves them to dir.
func commit(names []string, dir string) error {
	if len(names) == 0 {
		return nil
	}
	if err := syncFiles(names); err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Rename(name, filepath.Join(dir, filepath.Base(name))); err != nil {
			return err
		}
	}
	return datafile.SyncDirectory(dir)
}

func syncEach(names []string) error {
	for _, name := range names {
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		if err := cmp.Or(f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// diskError strips the temporary file name from a file system error.
func diskError(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%w: %w", ErrDisk, e.Err)
	}
	return err
}

// A Sender fetches data from another store, in the format of [Store.Send].
type Sender func(to io.Writer, id site.ID, files site.Selection) error

// Pull fetches the missing parts of a site from another store.
func (s *Store) Pull(id site.ID, from Sender) error {
	m, err := s.Manifest(id)
	stored := err == nil
	if !stored {
		var data manifestBuffer
		if err := from(&data, id, nil); err != nil {
			return err
		}
		if m, err = decode(id, data); err != nil {
			return err
		}
	}
	return s.add(m, stored, func(to io.Writer, files site.Selection) error { return from(to, id, files) })
}

// Import stores a local directory as a site.
func (s *Store) Import(d *site.Dir) error { return s.add(d.Manifest, false, d.Send) }

// maxSkipped limits the files that a transfer skips because the sender lacks them.
const maxSkipped = 16

func (s *Store) add(m *site.Manifest, stored bool, send func(io.Writer, site.Selection) error) error {
	defer s.Hold(m)()
	missing := s.Missing(m)
	if count, _ := m.Count(missing); count == 0 && stored && s.Contains(m.ID()) {
		return nil
	}
	err := s.transfer(m, missing, send)
	// A sender stops at the first file that it lacks. Ask for the later files; another sender may have that one.
	skipped := map[site.Sum]bool{}
	for last := err; errors.Is(last, ErrNotFound) && len(skipped) < maxSkipped; {
		first := true
		rest := m.Select(func(f site.File) bool {
			wanted := !skipped[f.Sum] && !s.Has(f)
			if wanted && first {
				skipped[f.Sum], first, wanted = true, false, false
			}
			return wanted
		})
		if count, _ := m.Count(rest); count == 0 {
			break
		}
		last = s.transfer(m, rest, send)
	}
	return err
}

func (s *Store) transfer(m *site.Manifest, missing site.Selection, send func(io.Writer, site.Selection) error) error {
	count, _ := m.Count(missing)
	r, w := io.Pipe()
	sending := make(chan struct{})
	go func() {
		defer close(sending)
		if count > 0 {
			w.CloseWithError(send(w, missing))
		}
	}()
	err := s.Receive(m, missing, r)
	r.Close()
	<-sending
	return err
}

type manifestBuffer []byte

func (b *manifestBuffer) Write(p []byte) (int, error) {
	if len(*b)+len(p) > site.MaxManifestBytes {
		return 0, errors.New("manifest too large")
	}
	*b = append(*b, p...)
	return len(p), nil
}
