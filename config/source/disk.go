package source

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// disk finds and reads files within the limits of a [Trust] level.
type disk struct {
	root string               // symlink-free directory to which reads are confined; empty if unrestricted
	seen func(content []byte) // if non-nil, receives each config file and variable file
}

func newDisk(trust Trust) (disk, error) {
	if trust != Untrusted {
		return disk{}, nil
	}
	root, err := realPath(".")
	return disk{root: root}, err
}

// realPath returns the absolute path of an existing file, without symbolic links.
func realPath(path string) (string, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil || filepath.IsAbs(path) {
		return path, err
	}
	dir, err := os.Getwd() // may contain links, if it comes from $PWD
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	return filepath.Join(dir, path), err
}

// outsideError is returned for every file that an untrusted config may not read, to avoid revealing which files
// exist. It matches [fs.ErrNotExist], so that the cluster's stored copy is used.
type outsideError struct{}

func (outsideError) Error() string {
	return "not found among the non-hidden files of the working directory (--untrusted)"
}

func (outsideError) Is(target error) bool { return target == fs.ErrNotExist }

// check returns an error if path must not be read.
func (d disk) check(path string) error {
	if d.root == "" {
		return nil
	}
	real, err := realPath(path)
	if err == nil {
		real, err = filepath.Rel(d.root, real)
	}
	// Rejecting hidden path segments blocks both ".." and .git/config, where CI systems store access tokens.
	if err != nil || real != "." && slices.ContainsFunc(segments(real), isHidden) {
		return &fs.PathError{Op: "open", Path: path, Err: outsideError{}}
	}
	return nil
}

func (d disk) read(path string, limit int) ([]byte, error) {
	if err := d.check(path); err != nil {
		return nil, err
	}
	data, err := readAtMost(path, limit)
	if err == nil && d.seen != nil {
		d.seen(data)
	}
	return data, err
}

func readAtMost(path string, limit int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, int64(limit)))
}

func segments(path string) []string { return strings.Split(filepath.ToSlash(path), "/") }

func isHidden(name string) bool { return strings.HasPrefix(name, ".") }

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// backupSuffixes are the suffixes of backup files left by editors, patch and package managers.
var backupSuffixes = []string{
	"~", ".bak", ".old", ".orig", ".rej", ".save", ".swp", ".swo", ".tmp",
	".dpkg-dist", ".dpkg-new", ".dpkg-old", ".rpmnew", ".rpmsave",
}

// isIgnored reports whether directory listings and wildcards skip a name. Hidden names include a Kubernetes
// volume's ..data directory, whose files are also linked from the top level.
func isIgnored(name string) bool {
	return isHidden(name) || strings.HasPrefix(name, "#") || strings.HasPrefix(name, "~$") ||
		slices.ContainsFunc(backupSuffixes, func(suffix string) bool { return strings.HasSuffix(name, suffix) })
}

func isYAML(name string) bool {
	extension := strings.ToLower(filepath.Ext(name))
	return extension == ".yaml" || extension == ".yml"
}

// list returns the paths of the entries of dir that match, sorted by name.
func (d disk) list(dir string, match func(name string) bool) ([]string, error) {
	if err := d.check(dir); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	var paths []string
	for _, entry := range entries {
		if !isIgnored(entry.Name()) && match(entry.Name()) {
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	return paths, err
}

// configsIn returns the YAML files in a directory. It does not recurse.
func (d disk) configsIn(dir string) ([]string, error) {
	paths, err := d.list(dir, isYAML)
	return slices.DeleteFunc(paths, isDir), err
}

func hasWildcard(pattern string) bool { return strings.ContainsAny(pattern, "*?[") }

// maxMatches limits the paths that one segment of a pattern can match.
const maxMatches = 10 * MaxFiles

// glob returns the files that match a pattern relative to dir. Unlike [filepath.Glob], it skips ignored names at
// every level and reports unreadable directories, whose routes would otherwise disappear.
func (d disk) glob(dir, pattern string) ([]string, error) {
	if strings.Contains(pattern, "**") {
		return nil, errors.New("** is not supported: use one * for each directory level")
	}
	paths := []string{dir}
	if filepath.IsAbs(pattern) {
		volume := filepath.VolumeName(pattern)
		paths, pattern = []string{volume + string(filepath.Separator)}, pattern[len(volume):]
	}
	for _, segment := range segments(pattern) {
		if _, err := filepath.Match(segment, ""); err != nil {
			return nil, err
		}
		var next []string
		for _, path := range paths {
			if !hasWildcard(segment) {
				next = append(next, filepath.Join(path, segment))
				continue
			}
			if !isDir(path) {
				continue
			}
			matches, err := d.list(path, func(name string) bool {
				ok, _ := filepath.Match(segment, name) // validated above
				return ok
			})
			if err != nil {
				return nil, err
			}
			if next = append(next, matches...); len(next) > maxMatches {
				return nil, fmt.Errorf("too many matching paths (limit %d)", maxMatches)
			}
		}
		paths = next
	}
	return slices.DeleteFunc(paths, func(path string) bool {
		info, err := os.Lstat(path)
		return errors.Is(err, fs.ErrNotExist) || isDir(path) || info == nil && !isDir(filepath.Dir(path))
	}), nil
}
