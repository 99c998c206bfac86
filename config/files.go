package config

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// keepControlSecret adds a file to [model.Resources.ControlSecrets] and returns its SHA-256.
func (r *fileReader) keepControlSecret(data []byte) []byte {
	if r.controlSecrets == nil {
		r.controlSecrets = make(map[[sha256.Size]byte][]byte)
	}
	sum := sha256.Sum256(data)
	r.controlSecrets[sum] = data
	return sum[:]
}

// source returns the content of an extension's source file.
func (r *fileReader) source(file option[string]) ([]byte, bool) {
	data, err := r.files.get(file.Value)
	if err != nil && !errors.Is(err, ErrStored) {
		r.Refusef(file.At, "%s", syntax.UnreadableMessage(file.Value, err))
		return nil, false
	}
	return data, !r.isNameOnly(file)
}

// fileReader reads the files that a config references and collects the resulting resources.
type fileReader struct {
	*syntax.Reader
	files *fileCache
	now   time.Time // current time, for certificate warnings
	// secrets and controlSecrets are copied to the corresponding fields of the resources.
	secrets        model.Secrets
	controlSecrets map[[sha256.Size]byte][]byte
	// texts holds the strings shared by routes, keyed by resource name.
	texts map[string]*resourcev1.Text
}

// maxFileBytes is the size limit of a referenced file. A bundle of all public CAs is about 220 KiB.
const maxFileBytes = 1 << 20

// Files returns the content of a referenced file, given its name in the config. An error is reported as a
// problem on the referencing line. [ErrStored] is reported as a warning, and the returned content is used.
type Files func(name string) ([]byte, error)

// ErrStored means that a file is missing locally, but the control node stored it during an earlier apply. If
// [Files] returns it without content, the resources contain the file name as a placeholder and can be used
// only to validate the rest of the config.
var ErrStored = errors.New("file stored only on the control node")

// ErrNotSent means that a control node has no file of that name.
var ErrNotSent = errors.New("file neither sent with the config nor stored on the control node")

// fileCache ensures that each file is read and parsed once, and its problems reported once, regardless of how
// many routes reference it.
type fileCache struct {
	read      Files
	content   map[string]fileContent
	keyPairs  map[[2]string]keyPair
	caBundles map[string][]byte
	// normalized holds the resource name of each list file and error page. forNodes holds the normalized content
	// of the list files.
	normalized map[list]string
	forNodes   map[string][]byte
}

func newFileCache(read Files) *fileCache {
	return &fileCache{
		read, make(map[string]fileContent), make(map[[2]string]keyPair), make(map[string][]byte), make(map[list]string),
		make(map[string][]byte),
	}
}

type fileContent struct {
	data []byte
	err  error
}

func (c *fileCache) get(name string) ([]byte, error) {
	found, ok := c.content[name]
	if !ok {
		found.data, found.err = c.read(name)
		if len(found.data) > maxListBytes {
			found = fileContent{err: tooLarge(len(found.data), maxListBytes)}
		}
		c.content[name] = found
	}
	return found.data, found.err
}

func tooLarge(size, limit int) error {
	return fmt.Errorf("file too large: %d bytes (limit %d)", size, limit)
}

// content returns the content of a PEM file.
func (r *fileReader) content(name option[string]) ([]byte, bool) {
	return r.contentUpTo(name, maxFileBytes)
}

// contentUpTo returns the content of a file, which must not exceed limit bytes.
func (r *fileReader) contentUpTo(name option[string], limit int) ([]byte, bool) {
	data, err := r.files.get(name.Value)
	if len(data) > limit {
		data, err = nil, tooLarge(len(data), limit)
	}
	data, _ = yamltext.DecodeUTF16(data) // Windows saves some PEM files in UTF-16
	if errors.Is(err, ErrStored) {
		r.Warnf(name.At, "%s was not found: the control node uses its stored copy", quote(name.Value))
		return data, true
	}
	if err != nil {
		r.Errorf(name.At, "%s", syntax.UnreadableMessage(name.Value, err))
		return nil, false
	}
	return data, true
}

// isNameOnly reports whether only a file's name is known, because its content is stored only on the control
// node; see [ErrStored].
func (r *fileReader) isNameOnly(file option[string]) bool {
	if !file.IsSet() {
		return false
	}
	data, err := r.files.get(file.Value)
	return data == nil && errors.Is(err, ErrStored)
}

// ReadFile returns the config at path and a function that reads referenced files relative to its directory.
// If stdin is not nil, the path "-" reads from it, and file names are relative to the working directory.
//
// Reads stop one byte past the size limit, so that [Parse] can report an oversized file.
func ReadFile(path string, stdin io.Reader) (text []byte, files Files, err error) {
	if path == "-" && stdin != nil {
		text, err = io.ReadAll(io.LimitReader(stdin, yamltext.MaxBytes+1))
	} else {
		text, err = readAtMost(path, yamltext.MaxBytes+1)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("cannot read the config: %w", err)
	}
	return text, func(name string) ([]byte, error) {
		if !filepath.IsAbs(name) {
			name = filepath.Join(filepath.Dir(path), name)
		}
		return ReadReferenced(name)
	}, nil
}

// ReadReferenced reads a file that a config references, up to one byte past the size limit.
func ReadReferenced(path string) ([]byte, error) { return readAtMost(path, maxListBytes+1) }

func readAtMost(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

// maxListBytes is the size limit of a list of users, keys or addresses. 500,000 networks take about 8 MB.
const maxListBytes = 8 << 20

// listKind describes the expected content of a file.
type listKind string

// list identifies a referenced file and the kind of content it was parsed as, such as users, keys or addresses.
type list struct {
	file string
	as   listKind
}

// nodeFile stores the normalized content of a file as a resource and returns its name. The name is the
// content's SHA-256, so routes share identical files and changed content yields a new resource. normalize
// reports the file's problems and is called once per file and kind. If the content is unavailable, nodeFile
// returns the file name; see [ErrStored].
func (r *fileReader) nodeFile(file option[string], content listKind, normalize func(option[string], []byte) []byte) string {
	if !file.IsSet() {
		return ""
	}
	if r.isNameOnly(file) {
		return file.Value
	}
	as := list{file.Value, content}
	if name, known := r.files.normalized[as]; known {
		return name
	}
	name := ""
	before := r.ErrorCount()
	if data, ok := r.contentUpTo(file, maxListBytes); ok {
		if text := normalize(file, yamltext.UnixLines(data)); r.ErrorCount() == before {
			name = r.addFile(text)
		}
	}
	r.files.normalized[as] = name
	return name
}

// rejectLines reports the invalid lines of a file.
func (r *fileReader) rejectLines(file option[string], problems []error) {
	for _, problem := range problems {
		r.Errorf(file.At, "%s, %s", quote(file.Value), problem)
	}
}

// addFiles adds the files referenced by routes to out.
func (r *fileReader) addFiles(out *model.Resources) {
	hasSHA1 := map[string]bool{} // many routes may share a large file
	for _, route := range out.Routes {
		if name := route.GetAuth().GetBasic().GetUsersFile(); name != "" {
			if _, known := hasSHA1[name]; !known {
				hasSHA1[name] = credentials.HasSHA1(r.files.forNodes[name])
			}
			route.Sha1Passwords = hasSHA1[name]
		}
		for _, name := range model.FilesOf(route) {
			if text, ok := r.files.forNodes[name]; ok {
				if out.Files == nil {
					out.Files = make(map[string][]byte)
				}
				out.Files[name] = text
			}
		}
	}
}

// addFile stores content as a file resource and returns the resource name, which is the hex-encoded SHA-256 hash
// of content.
func (r *fileReader) addFile(content []byte) string {
	sum := sha256.Sum256(content)
	name := hex.EncodeToString(sum[:])
	r.files.forNodes[name] = content
	return name
}
