package compression

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// A compressed body is another representation than the backend's, so that it must not have the same strong entity tag (RFC 9110 section 8.8.1).
// Its tag is weak, and has a mark: "abc" becomes W/"abc~z". When the client sends the tag back, the backend gets "abc" again. Without the
// mark, backends that compare tags as text would never find an unchanged page, and none would accept the tag in If-Match.

const mark = `~z"`

var weak = []byte("W/")

// AppendTag appends the entity tag for the compressed form of a body with this one. A tag that is weak already stays as it is.
func AppendTag(out, tag []byte) []byte {
	if len(tag) < 2 || tag[0] != '"' || tag[len(tag)-1] != '"' {
		return append(out, tag...)
	}
	return append(append(append(out, weak...), tag[:len(tag)-1]...), mark...)
}

// AppendOriginals appends the list of a conditional request with the backend's own tags.
func AppendOriginals(out, list []byte) []byte {
	for len(list) > 0 {
		end := endOfTag(list)
		tag := list[:end]
		if original, marked := bytes.CutSuffix(tag, []byte(mark)); marked && bytes.HasPrefix(tag, weak) {
			out = append(append(out, original[len(weak):]...), '"')
		} else {
			out = append(out, tag...)
		}
		list = list[end:]
		next := bytes.IndexAny(list, `"W`)
		if next < 0 {
			next = len(list)
		}
		out, list = append(out, list[:next]...), list[next:]
	}
	return out
}

// endOfTag returns the length of the entity tag at the beginning of a list. A tag can contain commas.
func endOfTag(list []byte) int {
	begin := bytes.IndexByte(list, '"')
	if begin < 0 {
		return len(list)
	}
	length := bytes.IndexByte(list[begin+1:], '"')
	if length < 0 {
		return len(list)
	}
	return begin + 1 + length + 1
}

// HasTag reports whether the client has the compressed form of a body with this tag: its request was conditional, and named it.
func HasTag(r *http1.Request, tag []byte) bool {
	if len(tag) < 2 || tag[0] != '"' {
		return false
	}
	for i := r.Lookup("if-none-match", 0); i >= 0; i = r.Lookup("if-none-match", i+1) {
		if bytes.Contains(r.Value(i), AppendTag(nil, tag)) {
			return true
		}
	}
	return false
}
