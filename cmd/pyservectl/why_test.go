package main

import (
	"errors"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

func TestWhyUsage(t *testing.T) {
	for _, args := range [][]string{{"why"}, {"why", "a:1", "b:1"}} {
		if _, _, err := run(t, "", args...); err == nil || errors.Is(err, report.ErrNegative) {
			t.Errorf("%v: the error is %v, want one of usage", args, err)
		}
	}
}
