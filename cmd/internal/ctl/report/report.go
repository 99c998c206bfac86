// Package report queries a cluster and renders the results of pyservectl commands. It defines the JSON
// schemas and tables, which are a public interface. The commands handle flags and connections.
package report

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrNegative reports a negative result, for exit code 1. The reason has already been printed.
var ErrNegative = errors.New("negative result")

// Problem is an error or warning about a line of a config file.
type Problem struct {
	Line    int    `json:"line"`
	Path    string `json:"path"`
	Message string `json:"message"`
	Warning bool   `json:"warning"`
}

// PrintProblems prints a line FILE:LINE: path: message for each problem.
func PrintProblems(to io.Writer, name string, problems []Problem) {
	for _, p := range problems {
		message := config.Problem{Line: p.Line, Path: p.Path, Message: p.Message, Warning: p.Warning}.String()
		fmt.Fprintf(to, "%s:%s\n", name, output.Printable(message))
	}
}

func problemsOf(ms []*operatorv1.Problem) []Problem {
	out := make([]Problem, 0, len(ms))
	for _, m := range ms {
		out = append(out, Problem{int(m.GetLine()), m.GetPath(), m.GetMessage(), m.GetWarning()})
	}
	return out
}

func hasErrors(problems []Problem) bool {
	return slices.ContainsFunc(problems, func(p Problem) bool { return !p.Warning })
}
