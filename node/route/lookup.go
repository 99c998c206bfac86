package route

import (
	"bytes"
	"errors"
	"regexp"
)

// baseBudget limits the total bytes that one lookup may compare against regexes and conditions. It is enough to
// compare an 8 KiB header, a common server limit, against a thousand conditions. Without this limit, a long
// request could tie up a CPU on a large config.
const baseBudget = 8 << 20

// regexBudget is the number of bytes added to a lookup's comparison budget for each regex rule, so that the
// first KiB of a path can always be matched against every regex.
const regexBudget = 1 << 10

// slowBytes is the number of compared bytes, about half a millisecond's worth, after which a lookup counts as slow.
const slowBytes = 8 << 10

// A SlowRequest is a Request that is notified before its lookup becomes slow.
type SlowRequest interface{ Slow() }

// ErrTooLong is returned by Lookup if a request exceeds the comparison budget.
var ErrTooLong = errors.New("request too large to match against all regexes and conditions")

// lookup holds the state of one Lookup call. It must not escape to the heap.
type lookup struct {
	request Request
	host    []byte   // canonical
	path    []byte   // normalized
	onMiss  missFunc // may be nil
	budget  int      // in bytes; once negative, nothing matches and the result is invalid
	spent   int

	// name and value cache the most recently combined value of a repeated header.
	name  string
	value []byte
}

// spend deducts n bytes from the budget and reports whether the budget was sufficient.
func (l *lookup) spend(n int) bool {
	if l.budget >= 0 {
		if l.spent += n; l.spent > slowBytes && l.spent-n <= slowBytes {
			if r, ok := l.request.(SlowRequest); ok {
				r.Slow()
			}
		}
		l.budget -= n
	}
	return l.budget >= 0
}

func (l *lookup) matches(e *regexp.Regexp, text []byte) bool {
	return l.spend(len(text)) && e.Match(text)
}

// joined returns the combined value of c's header, which starts at line i. It allocates if the header is
// repeated, and caches the result for subsequent conditions.
func (l *lookup) joined(c *condition, i int) []byte {
	value, next := l.request.Value(i), l.request.Lookup(c.name, i+1)
	switch {
	case next < 0:
		return value
	case l.name == c.name:
		return l.value
	}
	value = bytes.Clone(value)
	for ; next >= 0; next = l.request.Lookup(c.name, next+1) {
		value = append(append(value, c.separator()...), l.request.Value(next)...)
	}
	l.spend(len(value))
	l.name, l.value = c.name, value
	return value
}
