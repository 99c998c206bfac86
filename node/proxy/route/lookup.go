package route

import (
	"bytes"
	"errors"
	"regexp"
)

// baseBudget is how many bytes of a request a lookup may compare with expressions and conditions, counted for each comparison. It allows
// an 8 KiB header, the most that servers accept, with a thousand conditions. Without a limit, a long request could keep a processor busy
// by matching all expressions of a large document.
const baseBudget = 8 << 20

// regexBudget is added for every regex rule, so that the first KiB of a path can always be compared with all of them.
const regexBudget = 1 << 10

// ErrTooLong is returned by Lookup for a request that exceeds the budget.
var ErrTooLong = errors.New("the request is too long to compare it with all expressions and conditions")

// lookup is the state of one Lookup. It stays on the caller's stack.
type lookup struct {
	request Request
	onMiss  missFunc // may be nil
	budget  int      // in bytes; once it is below 0, nothing matches any more and the result is void

	// The field whose lines were joined last.
	name  string
	value []byte
}

// spend takes n bytes from the budget, and reports whether they may be compared.
func (l *lookup) spend(n int) bool {
	if l.budget >= 0 {
		l.budget -= n
	}
	return l.budget >= 0
}

func (l *lookup) matches(e *regexp.Regexp, text []byte) bool {
	return l.spend(len(text)) && e.Match(text)
}

// joined returns the value of a condition's field, whose first line is at i. It allocates if there are several lines, usually once for all
// conditions.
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
