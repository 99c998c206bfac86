package bundle

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// File names in a Directory.
const (
	currentFile  = "current.bundle"
	previousFile = "previous.bundle"
	trialFile    = "trial.mark"
	// temporaryPattern matches files awaiting a rename. OpenDirectory removes those left by a crash.
	temporaryPattern = "next-*.tmp"
)

// Directory stores a node's last known good bundle, the previous bundle and the trial mark. Bundles are replaced
// atomically, even across a power failure. Methods that access bundles must not be called concurrently with each
// other; the same applies to methods that access the trial mark.
type Directory struct {
	path string
	fs   fsOps
	// largeBytes is the size from which a bundle gets its checksum in Commit. Hashing it takes longer
	// than compiling a small change, and would delay serving it.
	largeBytes int64
}

// OpenDirectory creates the directory with mode 0700 if necessary, and removes leftover temporary files.
func OpenDirectory(path string) (*Directory, error) { return openDirectory(path, osFS) }

func openDirectory(path string, disk fsOps) (*Directory, error) {
	// If the directory cannot be created, there is nothing to load, and Stage reports the error.
	err := os.MkdirAll(path, 0o700)
	if err != nil && !errors.Is(err, syscall.EROFS) && !errors.Is(err, syscall.ENOSPC) && !errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("cannot create bundle directory: %w", err)
	}
	left, err := filepath.Glob(filepath.Join(path, temporaryPattern))
	if err != nil {
		return nil, fmt.Errorf("cannot list temporary files: %w", err)
	}
	for _, file := range left {
		disk.remove(file) // best effort: a node must start even from a read-only disk
	}
	return &Directory{path: path, fs: disk, largeBytes: 1 << 20}, nil
}

// Staged is a bundle and its trial mark, written to disk but not yet current. Committing it needs no additional
// disk space, except one block for a large bundle on a copy-on-write file system. The caller must call
// Commit or Discard.
type Staged struct {
	directory    *Directory
	bundle, mark string // temporary files; empty once renamed

	file    file // the bundle's file while its trailer is blank, or nil
	head    []byte
	content *Bundle
}

// Stage writes the bundle and its trial mark to temporary files, so that a full disk is detected before
// anything changes. tries is stored in the mark. The files have mode 0600, because bundles contain private
// keys.
func (d *Directory) Stage(release *fleetv1.Release, b *Bundle, tries uint64) (*Staged, error) {
	head, err := proto.Marshal(release)
	if err != nil {
		return nil, fmt.Errorf("encode release: %w", err)
	}
	mark, err := Trial{release, tries}.marshal()
	if err != nil {
		return nil, err
	}

	s := &Staged{directory: d, head: head, content: b}
	if err = s.writeBundle(); err == nil {
		s.mark, err = d.writeTemporary(mark)
	}
	if err != nil {
		s.Discard()
		return nil, fmt.Errorf("cannot write revision %d to disk: %w", release.GetRevision(), err)
	}
	return s, nil
}

func (s *Staged) writeBundle() (err error) {
	if s.file, err = s.directory.fs.create(s.directory.path, temporaryPattern); err != nil {
		return err
	}
	s.bundle = s.file.Name()

	size, err := writeContent(s.file, s.head, s.content)
	if err != nil {
		return err
	}
	if _, err := s.file.Write(make([]byte, sha256.Size)); err != nil {
		return err
	}
	if size < s.directory.largeBytes {
		return s.writeTrailer()
	}
	return s.file.Sync()
}

// writeTrailer completes the bundle's file and closes it.
func (s *Staged) writeTrailer() error {
	h := sha256.New()
	size, _ := writeContent(h, s.head, s.content) // a hash never fails

	_, err := s.file.WriteAt(h.Sum(nil), size)
	if err == nil {
		err = s.file.Sync()
	}
	err = errors.Join(err, s.file.Close())
	s.file = nil
	return err
}

// BeginTrial durably installs the trial mark, so that the next start can detect a crash caused by the bundle.
func (s *Staged) BeginTrial() error {
	if err := s.directory.replace(s.mark, trialFile); err != nil {
		return fmt.Errorf("cannot write trial marker for new bundle: %w", err)
	}
	s.mark = ""
	return nil
}

// Fallback selects the previous bundle after a commit.
type Fallback int

const (
	// KeepPrevious is for a current bundle that has not passed its trial. That bundle becomes the
	// previous one only if there is none.
	KeepPrevious Fallback = iota
	// KeepCurrent makes the replaced bundle the previous one.
	KeepCurrent
	// KeepNone leaves no previous bundle.
	KeepNone
)

// Commit makes the staged bundle current. After an error, either the old or the new bundle is current.
func (s *Staged) Commit(fallback Fallback) error {
	defer s.Discard()
	if s.file != nil {
		if err := s.writeTrailer(); err != nil {
			return fmt.Errorf("cannot complete new bundle: %w", err)
		}
	}

	switch {
	case fallback == KeepNone:
		err := s.directory.fs.remove(filepath.Join(s.directory.path, previousFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("cannot remove previous bundle: %w", err)
		}
	case fallback == KeepCurrent || !s.directory.has(previousFile):
		if err := s.directory.keepCurrent(); err != nil {
			return fmt.Errorf("cannot back up current bundle: %w", err)
		}
	}

	if err := s.directory.replace(s.bundle, currentFile); err != nil {
		return fmt.Errorf("cannot commit new bundle: %w", err)
	}
	s.bundle = ""
	return nil
}

// Discard removes any remaining temporary files. s may be nil.
func (s *Staged) Discard() {
	if s == nil {
		return
	}
	if s.file != nil {
		s.file.Close()
		s.file = nil
	}
	for _, file := range []string{s.bundle, s.mark} {
		if file != "" {
			s.directory.fs.remove(file) // the next start cleans up after a failure
		}
	}
	s.bundle, s.mark = "", ""
}

// Revert discards the current bundle and makes the previous one current. It needs no disk space.
func (d *Directory) Revert() error {
	if err := d.replace(filepath.Join(d.path, previousFile), currentFile); err != nil {
		return fmt.Errorf("cannot restore previous bundle: %w", err)
	}
	return nil
}

func (d *Directory) writeTemporary(data []byte) (name string, err error) {
	f, err := d.fs.create(d.path, temporaryPattern)
	if err != nil {
		return "", err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		d.fs.remove(f.Name())
		return "", err
	}
	return f.Name(), nil
}

// replace renames the temporary file to name and syncs the directory.
func (d *Directory) replace(temporary, name string) error {
	if err := d.fs.rename(temporary, filepath.Join(d.path, name)); err != nil {
		return err
	}
	return d.fs.sync(d.path)
}

// keepCurrent saves the current bundle as the previous bundle, by hard link or by copy. It renames a temporary
// file into place, so that both bundle files exist at all times.
func (d *Directory) keepCurrent() error {
	link := filepath.Join(d.path, "next-link.tmp")
	d.fs.remove(link) // left over if the last removal failed
	err := d.fs.link(filepath.Join(d.path, currentFile), link)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // there is no bundle yet
	}
	if err != nil {
		// exFAT, SMB and many FUSE file systems have no hard links, and they return different errors.
		return d.copyCurrent()
	}
	err = d.fs.rename(link, filepath.Join(d.path, previousFile))
	// If an earlier crash left both names linked to one file, the rename is a no-op and the temporary link
	// remains.
	if removing := d.fs.remove(link); !errors.Is(removing, fs.ErrNotExist) {
		err = errors.Join(err, removing)
	}
	return err
}

// copyCurrent is keepCurrent's fallback for file systems without hard links.
func (d *Directory) copyCurrent() error {
	data, err := d.read(currentFile, 2*MaxBytes)
	if errors.Is(err, errMissing) {
		return nil
	}
	if err != nil {
		return err
	}
	temporary, err := d.writeTemporary(data)
	if err != nil {
		return err
	}
	if err := d.replace(temporary, previousFile); err != nil {
		d.fs.remove(temporary)
		return err
	}
	return nil
}

func (d *Directory) has(name string) bool {
	_, err := os.Lstat(filepath.Join(d.path, name))
	return err == nil
}

// ErrEmpty means that no bundle was ever stored.
var ErrEmpty = errors.New("no bundle on disk")

// errMissing replaces the OS error for a missing file, which repeats the path.
var errMissing = errors.New("missing file")

// Load returns the current bundle if accept approves it. Otherwise it returns the previous bundle, and
// skipped explains why. It returns [ErrEmpty] if neither exists, and both errors if neither is usable.
func (d *Directory) Load(accept func(*fleetv1.Release, *Bundle) error) (release *fleetv1.Release, b *Bundle, skipped error, err error) {
	release, b, current := d.loadAccepted(currentFile, accept)
	if current == nil {
		return release, b, nil, nil
	}
	release, b, previous := d.loadAccepted(previousFile, accept)
	switch {
	case previous == nil:
		return release, b, current, nil
	case !errors.Is(previous, errMissing):
		return nil, nil, nil, errors.Join(current, previous)
	case !errors.Is(current, errMissing):
		return nil, nil, nil, current
	}
	return nil, nil, nil, ErrEmpty
}

func (d *Directory) loadAccepted(name string, accept func(*fleetv1.Release, *Bundle) error) (*fleetv1.Release, *Bundle, error) {
	data, err := d.read(name, 2*MaxBytes)
	var release *fleetv1.Release
	var b *Bundle
	if err == nil {
		release, b, err = Unmarshal(data)
	}
	if err == nil {
		err = accept(release, b)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", filepath.Join(d.path, name), err)
	}
	return release, b, nil
}

func (d *Directory) read(name string, limit int64) ([]byte, error) {
	path := filepath.Join(d.path, name)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errMissing
	}
	if err != nil {
		return nil, err
	}
	if info.Size() > limit {
		return nil, fmt.Errorf("file too large: %d bytes", info.Size())
	}
	return os.ReadFile(path)
}
