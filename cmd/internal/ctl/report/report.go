// Package report queries a cluster and renders the results of pyservectl commands. It defines the JSON
// schemas and tables, which are a public interface. The commands handle flags and connections.
package report

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/source"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrNegative indicates that a command ran but its result is negative, which yields exit code 1. The reason has
// already been printed.
var ErrNegative = errors.New("negative result")

// Problem is an error or warning about a line of a config file.
type Problem struct {
	Line    int    `json:"line"`
	Path    string `json:"path"`
	Message string `json:"message"`
	Warning bool   `json:"warning"`
	File    string `json:"file,omitempty"` // empty unless the problem is in a local file

	opens Opening // zero unless the problem is such a warning
}

// Opening is a route that a change opens to requests which were kept out.
type Opening struct {
	Route  string `json:"route"`
	Reason string `json:"reason"`
}

func openingsOf(problems []Problem) []Opening {
	all := []Opening{}
	for _, p := range problems {
		if p.opens != (Opening{}) {
			all = append(all, p.opens)
		}
	}
	return all
}

// PrintProblems prints each problem as "FILE:LINE: path: message". FILE defaults to name.
func PrintProblems(to io.Writer, name string, problems []Problem) {
	for _, p := range problems {
		message := config.Problem{Line: p.Line, Path: p.Path, Message: p.Message, Warning: p.Warning}.String()
		if p.Line == 0 { // applies to the change as a whole
			fmt.Fprintln(to, output.Printable(strings.TrimPrefix(message, "0: ")))
			continue
		}
		fmt.Fprintln(to, output.Printable(cmp.Or(p.File, name)+":"+message))
	}
}

// LocalProblems converts the problems of a local config.
func LocalProblems(found ...source.Problem) []Problem {
	out := make([]Problem, 0, len(found))
	for _, p := range found {
		out = append(out, Problem{Line: p.Line, Path: p.Path, Message: p.Message, Warning: p.Warning,
			File: p.File})
	}
	return out
}

// problemsOf converts the problems reported by a control node. from is the local config in which to locate them,
// or nil for a stored config.
func problemsOf(from *source.Config, ms ...*operatorv1.Problem) []Problem {
	out := make([]Problem, 0, len(ms))
	for _, m := range ms {
		p := source.Problem{Problem: config.Problem{
			Line: int(m.GetLine()), Path: m.GetPath(), Message: m.GetMessage(), Warning: m.GetWarning(),
		}}
		if from != nil && p.Line > 0 {
			p = from.Locate(p.Problem)
		}
		local := LocalProblems(p)[0]
		local.opens = Opening{m.GetOpens().GetRoute(), m.GetOpens().GetReason()}
		out = append(out, local)
	}
	return out
}

func hasErrors(problems []Problem) bool {
	return slices.ContainsFunc(problems, func(p Problem) bool { return !p.Warning })
}
