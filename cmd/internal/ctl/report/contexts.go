package report

import (
	"io"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
)

// Context is the JSON form of a context, without its credentials.
type Context struct {
	Name    string `json:"name"`
	Role    string `json:"role"`
	Issued  string `json:"issued"`
	Expires string `json:"expires"`
	Author  string `json:"author"`
	Revoked bool   `json:"revoked"`
	// EndsWithRotation is set if "ca rotate --finish" will invalidate the context, and Refused if it
	// already has.
	EndsWithRotation bool `json:"ends_with_rotation"`
	Refused          bool `json:"refused"`
}

func PrintContexts(f output.Format, out io.Writer, contexts []Context, revokedNames []string) error {
	return f.Show(out, output.View{
		Value: map[string]any{"contexts": contexts, "revoked_names": append([]string{}, revokedNames...)},
		Names: output.NamesOf(contexts, func(c Context) string { return c.Name }),
		Table: func(out io.Writer) error { return contextTable(out, contexts, revokedNames) },
	})
}

func contextTable(out io.Writer, contexts []Context, revokedNames []string) error {
	var rows [][]string
	for _, c := range contexts {
		state := "good"
		switch {
		case c.Revoked:
			state = "revoked"
		case c.Refused:
			state = "ended by ca rotate"
		case c.EndsWithRotation:
			state = "good until ca rotate --finish"
		}
		rows = append(rows, []string{c.Name, c.Role, c.Issued, c.Expires, state, c.Author})
	}
	for _, name := range revokedNames {
		rows = append(rows, []string{name, "-", "-", "-", "revoked", "-"})
	}
	return output.Table(out, []string{"NAME", "ROLE", "ISSUED", "EXPIRES", "STATE", "AUTHOR"}, rows)
}
