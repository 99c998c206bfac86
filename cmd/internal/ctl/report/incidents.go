package report

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/control/problems"
)

// Incident is the JSON form of the problems and notices that have one cause.
type Incident struct {
	// Kind, Subject, Severity and Notice come from the worst finding.
	Kind     string `json:"kind"`
	Subject  string `json:"subject"`
	Severity string `json:"severity"`
	Notice   bool   `json:"notice"`
	Since    string `json:"since"`
	Title    string `json:"title"`
	Evidence string `json:"evidence"`
	// Effects are the other findings with the cause.
	Effects []string `json:"effects"`
	// Advice introduces Command, which repairs the problem or shows more about it.
	Advice  string `json:"advice"`
	Command string `json:"command"`
	// Phase and Versions describe a change in progress. Versions holds the old and the new one, or neither.
	Phase    string    `json:"phase"`
	Versions []version `json:"versions"`
}

// version is the traffic of one side of a change. The rates are per second, and null if they are unknown.
type version struct {
	Name     string   `json:"name"`
	Requests *float32 `json:"requests"`
	Errors   *float32 `json:"errors"`
	P95      *float32 `json:"p95_ms"`
}

// IncidentOf returns the JSON form of an entry of ListProblemsResponse.incidents.
func IncidentOf(f *problems.Finding) Incident {
	incident := Incident{
		Kind: f.GetKind(), Subject: f.GetSubject(), Severity: f.GetSeverity(), Notice: f.GetNotice(),
		Since: output.RFC3339(f.GetSince()), Title: f.GetTitle(), Evidence: f.GetEvidence(),
		Effects: output.OrEmpty(f.GetEffects()), Advice: f.GetAdvice(), Command: f.GetCommand(),
		Versions: []version{},
	}
	if f.GetKind() == problems.Deploying || f.GetKind() == problems.Rollout {
		incident.Phase = f.GetState()
	}
	for _, m := range f.GetVersions() {
		v := version{Name: m.GetName()}
		if r := m.GetRates(); r != nil {
			v.Requests, v.Errors, v.P95 = &r.Requests, &r.Errors, r.P95Ms
		}
		incident.Versions = append(incident.Versions, v)
	}
	return incident
}

// isRedundant reports whether the node table, the notes or the summary of status show all of an incident.
func (i Incident) isRedundant() bool {
	switch i.Kind {
	case problems.Note, problems.NoConfig:
		return true
	case problems.NoNodes:
		return len(i.Effects) == 0
	case problems.Node:
		return i.Severity == problems.Info
	}
	return false
}

// print writes the cause, and below it the evidence, the effects and the next command.
func (i Incident) print(out io.Writer, p output.Painter) {
	label := p.Paint(output.Red, "problem ("+i.Kind+"):")
	if i.Notice {
		label = p.Paint(output.Yellow, "notice ("+i.Kind+"):")
	}
	fmt.Fprintln(out, label, output.Printable(lowerFirst(i.Title)))

	line := func(text string) {
		if text != "" {
			fmt.Fprintln(out, "  "+output.Printable(text))
		}
	}
	line(i.Evidence)
	for _, effect := range i.Effects {
		line(lowerFirst(effect))
	}
	for at, v := range i.Versions {
		line(fmt.Sprintf("%s: %s: %s", []string{"old", "new"}[min(at, 1)], v.Name, v.describe()))
	}

	if i.Command == "" {
		line(i.Advice)
		return
	}
	line(cmp.Or(i.Advice, "for details") + ":")
	line("  " + i.Command)
}

func (v version) describe() string {
	if v.Requests == nil || *v.Requests == 0 {
		return "no recent requests"
	}
	parts := []string{
		fmt.Sprintf("%.1f requests/s", *v.Requests),
		fmt.Sprintf("%.1f%% errors", 100*min(*v.Errors / *v.Requests, 1)),
	}
	if v.P95 != nil {
		parts = append(parts, fmt.Sprintf("p95 %.0f ms", max(*v.P95, 1)))
	}
	return strings.Join(parts, ", ")
}

func lowerFirst(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToLower(first)) + text[size:]
}
