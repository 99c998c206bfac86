// Package pathshape shortens the paths of many requests to shapes such as /users/*, which say what an application is asked for, and nothing
// about single users. Only words that several requests have in the same place remain. It is pure.
package pathshape

import (
	"bytes"
	"strings"
)

const (
	// maxSegments is how many segments of a path are looked at. "*" stands for all others.
	maxSegments = 8
	// maxWords is how many words may be in one place. More are names, such as those of users or products.
	maxWords = 30
	// maxLetters is the length of the longest word.
	maxLetters = 16
	// maxConsonants is how many consonants a word may have in a row. Random letters soon have more.
	maxConsonants = 4
)

// Path is the path of a request.
type Path struct {
	Path []byte
	// Known is the length of its beginning that is part of the configuration, and remains as it is.
	Known int
}

// hidden replaces a segment.
const hidden = "*"

// place is a segment below a shape.
type place struct {
	parent  int32
	segment string
}

// Of returns the shape of each path. The more paths, the better it finds words.
func Of(paths []Path) []string {
	shapes := []string{""}       // by number
	numbers := map[place]int32{} // of shapes
	at, offsets := make([]int32, len(paths)), make([]int, len(paths))
	for depth := range maxSegments {
		words, below := map[place]int{}, map[int32]int{} // how often each word is there, and how many there are below a shape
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

// next returns the segment that begins with the slash at from, and where it ends. ok is false at the end of the path.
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

// isCollection reports whether a shape ends in a plural. What follows is one of them: /users/alice.
func isCollection(shape string) bool {
	return strings.HasSuffix(shape, "s") && !strings.HasSuffix(shape, "ss")
}

// isWord reports whether a segment consists of words, such as health, oauth2, get-started, index.html or v2. Numbers, UUIDs, tokens, e-mail addresses and
// names such as john.smith do not.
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

// isPlain reports whether text is a short word in lower case, with at most one digit at its end.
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
