package config

import (
	"crypto/sha256"
	"encoding/hex"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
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

// nodeFile returns the name of the resource with the normalized content of a file: its SHA-256, so that routes with the same file share it, and a
// new content is a new resource. normalize reports what is wrong with a file. It is called once for each file and content. If only the file's name is known, that
// is returned; see [ErrStored].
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

// refuseLines reports what is wrong with the lines of a file.
func (r *fileReader) refuseLines(file option[string], problems []error) {
	for _, problem := range problems {
		r.Errorf(file.At, "%s, %s", quote(file.Value), problem)
	}
}

// addFiles adds the files that the routes use.
func (r *fileReader) addFiles(out *model.Resources) {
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

// addFile stores the content of a file resource and returns its name.
func (r *fileReader) addFile(content []byte) string {
	sum := sha256.Sum256(content)
	name := hex.EncodeToString(sum[:])
	r.files.forNodes[name] = content
	return name
}
