package config

import (
	"crypto/sha256"
	"encoding/hex"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/yamltext"
)

// maxListBytes is the size limit of a file with users, keys or addresses. A list of 500,000 networks has 8 MB.
const maxListBytes = 8 << 20

// listKind is what a file should contain.
type listKind string

// list is a file that was read as a kind of list.
type list struct {
	file string
	as   listKind
}

// listFileName reads the name of a file that becomes a resource of kind file.
func (r *reader) listFileName(v value) (string, bool) { return r.pathOf(v, "the file") }

// nodeFile returns the name of the resource with the normalized content of a file: its SHA-256, so that routes with the same file share it, and a
// new content is a new resource. normalize reports what is wrong with a file. It is called once for each file and content. If only the file's name is known, that
// is returned; see [ErrStored].
func (r *reader) nodeFile(file option[string], content listKind, normalize func(option[string], []byte) []byte) string {
	if !file.isSet() {
		return ""
	}
	if r.isNameOnly(file) {
		return file.value
	}
	as := list{file.value, content}
	if name, known := r.files.normalized[as]; known {
		return name
	}
	name := ""
	before := r.errorCount()
	if data, ok := r.contentUpTo(file, maxListBytes); ok {
		if text := normalize(file, yamltext.UnixLines(data)); r.errorCount() == before {
			sum := sha256.Sum256(text)
			name = hex.EncodeToString(sum[:])
			r.files.forNodes[name] = text
		}
	}
	r.files.normalized[as] = name
	return name
}

// refuseLines reports what is wrong with the lines of a file.
func (r *reader) refuseLines(file option[string], problems []error) {
	for _, problem := range problems {
		r.errorf(file.at, "%s, %s", quote(file.value), problem)
	}
}

// addFiles adds the files that the routes use.
func (r *reader) addFiles(out *model.Resources) {
	for _, route := range out.Routes {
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
