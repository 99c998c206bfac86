package syntax

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
)

// MaxProblems limits the problems listed per config. The rest are only counted.
const MaxProblems = 100

// Problem is an error or a warning in a config.
type Problem struct {
	// Line and Column start at 1. Column is 0 if unknown.
	Line, Column int
	// Path is the key path, such as "server.reverse_proxy[2].port". It is empty for the config as a whole.
	Path string
	// Message states the cause and the fix. It never contains the content of a key file.
	Message string
	// Warning is set if the problem does not invalidate the config.
	Warning bool
	// Access is set if the problem concerns an access restriction that nodes would not enforce.
	Access bool
}

// String returns "LINE: path.to.field: message", with "warning: " before the message of a warning.
func (p Problem) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d: ", p.Line)
	if p.Path != "" {
		b.WriteString(p.Path)
		b.WriteString(": ")
	}
	if p.Warning {
		b.WriteString("warning: ")
	}
	b.WriteString(p.Message)
	return b.String()
}

// Problems lists a config's problems, sorted by line.
type Problems []Problem

// HasErrors reports whether any problem is an error.
func (p Problems) HasErrors() bool {
	return slices.ContainsFunc(p, func(p Problem) bool { return !p.Warning })
}

// report collects up to MaxProblems errors and MaxProblems warnings, which bounds its memory use.
type report struct {
	errors, warnings         []Problem
	errorsMore, warningsMore int
}

// add adds a problem. It calls text only if the problem is kept.
func (r *report) add(warning bool, line, column int, text func() (path, message string)) {
	kept, more := &r.errors, &r.errorsMore
	if warning {
		kept, more = &r.warnings, &r.warningsMore
	}
	if len(*kept) == MaxProblems {
		*more++
		return
	}
	path, message := text()
	*kept = append(*kept, Problem{Line: max(line, 1), Column: column, Path: path, Message: message, Warning: warning})
}

// ErrorCount returns the number of errors so far.
func (r *report) ErrorCount() int { return len(r.errors) + r.errorsMore }

// demote converts the errors added since a checkpoint to warnings. kept and more are the values of len(r.errors)
// and r.errorsMore at the checkpoint.
func (r *report) demote(kept, more int) {
	for _, p := range r.errors[kept:] {
		if len(r.warnings) == MaxProblems {
			r.warningsMore++
			continue
		}
		p.Warning = true
		r.warnings = append(r.warnings, p)
	}
	r.warningsMore += r.errorsMore - more
	r.errors, r.errorsMore = r.errors[:kept], more
}

// Problems returns up to MaxProblems problems, preferring errors, followed by a count of the rest.
func (r *report) Problems() Problems {
	room := min(len(r.warnings), MaxProblems-len(r.errors))
	all := slices.Concat(Problems(r.errors), r.warnings[:room])
	slices.SortStableFunc(all, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
	warningsMore := r.warningsMore + len(r.warnings) - room
	var more []string
	if r.errorsMore > 0 {
		more = append(more, visible.Count(r.errorsMore, "more error"))
	}
	if warningsMore > 0 {
		more = append(more, visible.Count(warningsMore, "more warning"))
	}
	if more != nil {
		all = append(all, Problem{
			Line:    all[len(all)-1].Line,
			Message: "and " + strings.Join(more, " and ") + " not shown here",
			Warning: r.errorsMore == 0,
		})
	}
	return all
}
