package main

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestCommandsOfPyservectl(t *testing.T) {
	for _, name := range ctlCommands {
		args := []string{name, "config.yaml"}
		_, _, err := newRoot().Find(args)
		if err == nil {
			t.Fatalf("pyserve has the command %s", name)
		}
		if got, want := suggestCtl(err, args).Error(), "use pyservectl "+name; !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	other := errors.New("no such file")
	if got := suggestCtl(other, []string{"run", "status"}); got != other {
		t.Errorf("got %v, want %v", got, other)
	}
}

func TestJoinWithAControlAddress(t *testing.T) {
	for address, want := range map[string]bool{"10.0.0.1:7400": true, "10.0.0.2:8400": true,
		"10.0.0.2:7946": false} {
		var log strings.Builder
		o := nodeOptions{join: []string{address}, controls: []string{"10.0.0.2:8400"}}
		o.warnJoinAddresses(slog.New(slog.NewTextHandler(&log, nil)))
		if got := strings.Contains(log.String(), "--control"); got != want {
			t.Errorf("--join %s: got %q, want a warning: %v", address, &log, want)
		}
	}
}
