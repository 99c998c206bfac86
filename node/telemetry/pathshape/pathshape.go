// Package pathshape generalizes request paths to shapes such as /users/*, which describe traffic without
// identifying users. Only words that several requests share at the same position are kept.
package pathshape

import (
	"bytes"
	"strings"
)

const (
	// maxSegments is the number of path segments examined. The rest collapse to "*".
	maxSegments = 8
	// maxWords is the maximum number of distinct repeated words at one path position. A position with more words
	// probably holds user or product names, and is masked.
	maxWords = 30
	// maxLetters is the maximum length of a path segment that is treated as a word.
	maxLetters = 16
	// maxConsonants is the maximum number of consecutive consonants in a word. Random strings usually exceed
	// this limit.
	maxConsonants = 4
)

// Path is a request path.
type Path struct {
	Path []byte
	// Known is the length of the path prefix that appears in the config. That prefix is never masked.
	Known int
}

// hidden is the placeholder for a masked segment.
const hidden = "*"

// place identifies a path segment by its text and the shape of the path that precedes it.
type place struct {
	parent  int32
	segment string
}

// Of returns the shape of each path. Accuracy improves with the number of paths.
func Of(paths []Path) []string {
	shapes := []string{""}       // indexed by shape number
	numbers := map[place]int32{} // shape numbers
	at, offsets := make([]int32, len(paths)), make([]int, len(paths))
	for depth := range maxSegments {
		words, below := map[place]int{}, map[int32]int{} // occurrences per word, and repeated words per parent
		for i := range paths {
			if segment, _, ok := paths[i].next(offsets[i]); ok && isWord(segment) {
				p := place{at[i], string(segment)}
				if words[p]++; words[p] == 2 {
					below[at[i]]++
				}
			}
		}
		for i := range paths {
			segment, end, ok := paths[i].next(offsets[i])
			if !ok {
				continue
			}
			p := place{at[i], string(segment)}
			isKnown := end <= paths[i].Known
			if !isKnown && len(segment) > 0 && (words[p] < 2 || below[at[i]] > maxWords || isCollection(shapes[at[i]])) {
				p.segment = hidden
			}
			if offsets[i] = end; depth == maxSegments-1 && end < len(paths[i].Path) {
				p.segment = hidden
			}
			number, exists := numbers[p]
			if !exists {
				number = int32(len(shapes))
				numbers[p] = number
				shapes = append(shapes, shapes[p.parent]+"/"+p.segment)
			}
			at[i] = number
		}
	}
	out := make([]string, len(paths))
	for i, number := range at {
		out[i] = shapes[number]
	}
	return out
}

// next returns the segment after the slash at from, and its end offset. ok is false at the end of the path.
func (p *Path) next(from int) (segment []byte, end int, ok bool) {
	if from >= len(p.Path) {
		return nil, from, false
	}
	segment = p.Path[from+1:]
	if slash := bytes.IndexByte(segment, '/'); slash >= 0 {
		segment = segment[:slash]
	}
	return segment, from + 1 + len(segment), true
}

// isCollection reports whether a shape ends in a plural, so that the next segment is probably a name, as in
// /users/alice.
func isCollection(shape string) bool {
	return strings.HasSuffix(shape, "s") && !strings.HasSuffix(shape, "ss")
}

// isWord reports whether a segment consists of words, such as health, oauth2, get-started, index.html or v2.
// It rejects numbers, UUIDs, tokens, email addresses and names such as john.smith.
func isWord(segment []byte) bool {
	name, extension, found := bytes.Cut(segment, []byte("."))
	if found && (len(extension) > 4 || !isPlain(extension)) {
		return false
	}
	words := 0
	for part := range bytes.FieldsFuncSeq(name, func(c rune) bool { return c == '-' || c == '_' }) {
		if words++; !isPlain(part) {
			return false
		}
	}
	return words > 0 && words <= 4
}

// isPlain reports whether text is a short lower-case word with at most one trailing digit.
func isPlain(text []byte) bool {
	if n := len(text); n > 1 && '0' <= text[n-1] && text[n-1] <= '9' {
		text = text[:n-1]
	}
	consonants := 0
	for _, c := range text {
		if c < 'a' || c > 'z' {
			return false
		}
		if consonants++; strings.IndexByte("aeiouy", c) >= 0 {
			consonants = 0
		}
		if consonants > maxConsonants {
			return false
		}
	}
	return len(text) > 0 && len(text) <= maxLetters
}
