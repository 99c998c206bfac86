package main

import (
	"errors"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

func TestExplainUsage(t *testing.T) {
	for _, args := range [][]string{{"explain"}, {"explain", "GET"}, {"explain", "GET", "/", "x"}} {
		if _, _, err := run(t, "", args...); err == nil || errors.Is(err, report.ErrNegative) {
			t.Errorf("%v: the error is %v, want one of usage", args, err)
		}
	}
}
