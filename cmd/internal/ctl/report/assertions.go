package report

import (
	"errors"
	"fmt"
	"io"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// assertionResult is the JSON form of an assertion's result.
type assertionResult struct {
	URL     string `json:"url"`
	OK      bool   `json:"ok"`
	Status  uint32 `json:"status"` // 0 without a response
	Reason  string `json:"reason"`
	File    string `json:"file,omitempty"` // empty for the active config
	Line    int    `json:"line"`
	Route   string `json:"route"`
	Backend string `json:"backend"`
	Node    string `json:"node"`

	failure Problem
}

func (v *ApplyView) recordAssertions(m *operatorv1.AssertionResults) {
	v.result.Assertions = nil
	for _, r := range m.GetResults() {
		failure := &operatorv1.Problem{Line: r.GetLine(), Path: r.GetPath(), Message: r.Describe()}
		p := problemsOf(v.source, failure)[0]
		v.result.Assertions = append(v.result.Assertions, assertionResult{
			URL: r.GetUrl(), OK: r.GetFailure() == "", Status: r.GetStatus(), Reason: r.GetFailure(),
			File: p.File, Line: p.Line, Route: r.GetRoute(), Backend: r.GetBackend(), Node: r.GetNode(),
			failure: p,
		})
	}
}

// printAssertionSummary prints how many assertions passed, if any have run.
func (v *ApplyView) printAssertionSummary() {
	passed, all := 0, len(v.result.Assertions)
	for _, r := range v.result.Assertions {
		if r.OK {
			passed++
		}
	}

	switch {
	case all == 0:
	case passed == all:
		fmt.Fprintf(v.out, "%s passed\n", output.Count(all, "assertion"))
	default:
		fmt.Fprintf(v.out, "%d of %s failed\n", all-passed, output.Count(all, "assertion"))
	}
}

// FollowTest shows the result of a test. It returns [ErrNegative] unless all assertions hold.
func FollowTest(f output.Format, stream ApplyStream, v *ApplyView) error {
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("control node closed the stream without a result")
		case err != nil:
			return client.RPCError(err)
		case event.GetResult() != nil:
			return showTest(f, v, event.GetResult())
		case event.GetAssertions() != nil:
			v.recordAssertions(event.GetAssertions())
		case event.GetChange() == nil && event.GetNode() == nil:
			v.handle(event)
		}
	}
}

func showTest(f output.Format, v *ApplyView, r *operatorv1.ApplyResult) error {
	refused := r.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED
	switch {
	case f.Structured():
		err := f.Print(v.out, map[string]any{
			"ok": !refused, "reason": r.GetReason(), "revision": r.GetRevision(),
			"assertions": append([]assertionResult{}, v.result.Assertions...), "problems": v.result.Problems,
		})
		if err != nil {
			return err
		}
	case len(v.result.Assertions) > 0:
		v.printAssertions()
	case refused:
		fmt.Fprintf(v.errors, "the config cannot be tested: %s\n", output.Printable(r.GetReason()))
	default:
		fmt.Fprintln(v.out, "no assertions: add URLs to server.assertions")
	}

	if refused {
		return ErrNegative
	}
	return nil
}

func (v *ApplyView) printAssertions() {
	for _, r := range v.result.Assertions {
		if r.OK {
			fmt.Fprintf(v.out, "%s   %s (%d)\n", v.paint.Paint(output.Green, "ok"),
				output.Printable(r.URL), r.Status)
			continue
		}
		fmt.Fprint(v.out, v.paint.Paint(output.Red, "FAIL"), " ")
		PrintProblems(v.out, v.file, []Problem{r.failure})
	}
	v.printAssertionSummary()
}
