package report

import (
	"bytes"
	"encoding/json"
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
