package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
)

func TestRolloutActionAfterLostConnection(t *testing.T) {
	if err := changeError(client.ConnectionError{Reason: "EOF"}); !strings.Contains(err.Error(),
		"EOF; run pyservectl rollout status") {
		t.Errorf("the error is %v", err)
	}
	refused := errors.New("no revision is being rolled out")
	if err := changeError(refused); err != refused {
		t.Errorf("the error is %v", err)
	}
}

func TestUnknownSubcommandSuggestsHelp(t *testing.T) {
	if _, _, err := run(t, "", "rollout", "stop"); err == nil ||
		!strings.Contains(err.Error(), `rollout has no subcommand "stop"; see `) {
		t.Errorf("the error is %v", err)
	}
}
