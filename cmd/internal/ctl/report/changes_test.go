package report

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/visible"
)

func TestOutputHasNoDeceptiveCharacters(t *testing.T) {
	const text = "a\u009b31m\u202eb\x1b[31m"
	var out bytes.Buffer
	if err := output.Format("json").Print(&out, []string{text}); err != nil {
		t.Fatal(err)
	}
	var back []string
	if err := json.Unmarshal(out.Bytes(), &back); err != nil || back[0] != text {
		t.Errorf("%q, %v", back, err)
	}
	Change{Action: "created", Kind: "route", Name: text, Details: []string{text}}.print(&out, false)
	PrintProblems(&out, "a.yaml", []Problem{{Line: 1, Message: text}})
	if err := output.Table(&out, []string{"NAME"}, [][]string{{text}}); err != nil {
		t.Fatal(err)
	}
	if !visible.Is(out.String()) || strings.Count(out.String(), `a\x9b31m\u202eb\x1b[31m`) != 4 {
		t.Errorf("got %q", out.String())
	}
}

func TestLongFileListsAreSummarized(t *testing.T) {
	const counts = "files: 100 added, 1 changed, 0 removed"
	details := []string{counts}
	for i := range 100 {
		details = append(details, fmt.Sprintf("files: + assets/%d.js", i))
	}
	details = append(details, "files: ~ index.html")
	print := func(wide bool) string {
		var out strings.Builder
		list := newChangeList(&out, wide)
		list.add(Change{"changed", "route", "site", details})
		list.end()
		return out.String()
	}

	if got, want := print(false), "~ route site changed\n    "+counts+"\n    files: ~ index.html\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := strings.Count(print(true), "files: + "); got != 100 {
		t.Errorf("-o wide lists %d added files, want 100", got)
	}
}
