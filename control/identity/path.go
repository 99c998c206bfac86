package identity

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"unicode"
)

// hiddenPath replaces a path in messages.
const hiddenPath = "[hidden: looks like a secret, not a path]"

// maxShownPath is longer than usual paths, and shorter than any context.
const maxShownPath = 255

var (
	// encodedKey matches a key or pre-shared token in base64 or hex.
	encodedKey = regexp.MustCompile(`^[A-Za-z0-9+/_-]{32,}=*$`)
	// secretMarker matches a part of a token or PEM key.
	secretMarker = regexp.MustCompile(`ps[jc]1\.[^.]+\.|PRIVATE KEY`)
)

// DisplayPath returns path for use in a message, or a placeholder if it may be the content of a secret file, as in
// --seal-key "$(cat seal.key)".
func DisplayPath(path string) string {
	if _, err := os.Lstat(path); err == nil {
		return path
	}
	if len(path) > maxShownPath || strings.ContainsFunc(path, unicode.IsControl) || secretMarker.MatchString(path) {
		return hiddenPath
	}
	if encodedKey.MatchString(strings.TrimSpace(path)) && !startsInDirectory(path) {
		return hiddenPath
	}
	return path
}

// startsInDirectory reports whether a parent directory of path exists, other than "/" and ".".
func startsInDirectory(path string) bool {
	for dir := filepath.Dir(path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(dir); err == nil {
			return true
		}
	}
	return false
}

// OpenFile is [os.Open] with [DisplayPath] applied to its error.
func OpenFile(path string) (*os.File, error) {
	f, err := os.Open(path)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		pathErr.Path = DisplayPath(path)
	}
	return f, err
}
