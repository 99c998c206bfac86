package report

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/diff"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Markdown is the output format of plan for a pull request comment.
const Markdown output.Format = "markdown"

// maxBlockBytes limits each of the three code blocks, so that a plan fits GitHub's limit of 65,536 characters.
const maxBlockBytes = 18_000

// printMarkdown prints the plan. Text from the config or the cluster is formatted as code, so that it cannot
// mention users, load images or spoof the verdict.
func (v *PlanView) printMarkdown(r *operatorv1.ApplyResult) error {
	var b, problems, changes, effects bytes.Buffer
	title := "PyServe plan for " + codeSpan(v.file)
	if name := v.result.Cluster; name != "" {
		title += " for " + codeSpan(name)
	}
	fmt.Fprintf(&b, "### %s\n\n%s\n", title, v.verdict(r))
	PrintProblems(&problems, v.file, v.result.Problems)
	for _, c := range v.result.Changes {
		c.Details = diff.SummarizeFiles(c.Details)
		c.print(&changes, false)
	}
	if r != nil && r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
		text := *v.ApplyView
		text.out, text.errors, text.paint = &effects, &effects, false
		(&PlanView{ApplyView: &text, replay: v.replay}).finish(r, false)
	}
	writeCodeBlock(&b, "text", problems.String())
	writeCodeBlock(&b, "diff", changes.String())
	writeCodeBlock(&b, "text", effects.String())
	_, err := v.out.Write(b.Bytes())
	return err
}

func codeSpan(text string) string {
	return "`" + strings.ReplaceAll(output.Printable(text), "`", "'") + "`"
}

// verdict summarizes the plan in one line. r is nil if the config is invalid.
func (v *PlanView) verdict(r *operatorv1.ApplyResult) string {
	switch r.GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		return fmt.Sprintf("**No changes** from revision %d.", r.GetRevision())
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN:
		count := map[string]int{}
		for _, c := range v.result.Changes {
			count[c.Action]++
		}
		return fmt.Sprintf("**%d to create, %d to change, %d to remove**, compared with revision %d.",
			count["created"], count["changed"], count["removed"], r.GetRevision())
	}
	return "**Refused:** this config cannot be applied."
}

// writeCodeBlock writes text as a fenced code block. It writes nothing if text is empty.
func writeCodeBlock(w io.Writer, language, text string) {
	if text == "" {
		return
	}
	// Indent lines that could close the code block: a closing fence must start a line and be indented less than
	// four spaces (CommonMark 0.31, section 4.5).
	var body strings.Builder
	omitted := 0
	for line := range strings.Lines(text) {
		if strings.HasPrefix(strings.TrimLeft(line, " "), "```") {
			line = "    " + line
		}
		if omitted > 0 || body.Len()+len(line) > maxBlockBytes {
			omitted++
			continue
		}
		body.WriteString(line)
	}
	if omitted > 0 {
		fmt.Fprintf(&body, "… and %s; run pyservectl plan -o wide to see all\n", output.Count(omitted, "more line"))
	}
	fmt.Fprintf(w, "\n```%s\n%s```\n", language, body.String())
}
