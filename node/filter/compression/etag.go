package compression

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// A compressed body is a different representation, so it must not share the backend's strong entity tag (RFC
// 9110 section 8.8.1). Its tag is weak and marked: "abc" becomes W/"abc~z", which is converted back to "abc"
// in conditional requests. Without the mark, backends that compare tags as strings would never respond with
// 304, and no backend would accept the tag in If-Match.

const mark = `~z"`

var weak = []byte("W/")

// AppendTag appends the entity tag of the compressed body, given the original's tag. A weak tag is unchanged.
func AppendTag(out, tag []byte) []byte {
	if len(tag) < 2 || tag[0] != '"' || tag[len(tag)-1] != '"' {
		return append(out, tag...)
	}
	return append(append(append(out, weak...), tag[:len(tag)-1]...), mark...)
}

// AppendOriginals appends a list of entity tags to out, restoring the backend's original for each tag that was
// marked as compressed.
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

// endOfTag returns the length of the first entity tag in list. A tag can contain commas.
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

// HasTag reports whether If-None-Match contains the entity tag of the compressed variant of the response
// identified by tag.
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
