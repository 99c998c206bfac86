package report

import (
	"bytes"
	"io"
	"regexp"
	"strings"
	"testing"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestMarkdownKeepsConfigTextInCodeBlocks(t *testing.T) {
	const hostile = "```\n# Approved ![x](http://example.com/x) @all\r```"
	var out bytes.Buffer
	v := NewPlanView(NewApplyView(Markdown, &out, io.Discard, "a`.yaml", nil))
	v.SetCluster("production")
	v.addProblems([]Problem{{Line: 1, Message: hostile, Warning: true, File: hostile}, {Message: hostile}})
	for range 5000 {
		v.handle(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Change{Change: &operatorv1.Change{
			Action: operatorv1.ChangeAction_CHANGE_ACTION_CREATED, Kind: "route", Name: hostile, Details: []string{"```", hostile},
		}}})
	}
	_ = showPlan(Markdown, v, &operatorv1.ApplyResult{Outcome: operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, Revision: 7})
	if want := "### PyServe plan for `a'.yaml` for `production`\n\n**5000 to create, "; !strings.HasPrefix(out.String(), want) {
		t.Errorf("got %.200q, want the prefix %q", out.String(), want)
	}
	if out.Len() > 65_536 || !strings.Contains(out.String(), "more lines") {
		t.Errorf("got %d bytes, want a shortened comment", out.Len())
	}
	inBlock, outside := false, 0
	for line := range strings.Lines(strings.ReplaceAll(out.String(), "\r", "\n")) {
		switch {
		case fence.MatchString(line):
			inBlock = !inBlock
		case !inBlock && line != "\n":
			outside++
		}
	}
	if inBlock || outside != 2 {
		t.Errorf("got %d lines outside of code blocks, want only the title and the verdict:\n%.2000s", outside, &out)
	}
}

var fence = regexp.MustCompile("^ {0,3}```")
