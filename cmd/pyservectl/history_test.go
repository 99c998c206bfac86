package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

func TestRollbackRejectsInvalidRevision(t *testing.T) {
	t.Setenv("PYSERVE_CONTEXT", "/nowhere")
	for _, arg := range []string{"0", "abc", "1.5", "99999999999999999999", "v3"} {
		if _, _, err := run(t, "", "rollback", arg); err == nil || errors.Is(err, report.ErrNegative) ||
			!strings.Contains(err.Error(), "invalid revision") {
			t.Errorf("%s: the error is %v", arg, err)
		}
	}
	for _, args := range [][]string{{"rollback", "1", "2"}, {"rollback", "--strategy", "x"}, {"rollback", "-1"},
		{"history", "x"}, {"history", "--limit", "-1"}} {
		if _, _, err := run(t, "", args...); err == nil || errors.Is(err, report.ErrNegative) {
			t.Errorf("%v: the error is %v, want one of usage", args, err)
		}
	}
}
