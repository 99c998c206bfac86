package main

import (
	"strings"
	"testing"
)

func TestRestoreWarnsAboutAnOlderControlNode(t *testing.T) {
	messages, err := runRestore(t, &fakeRestore{}, nil)
	if want := "warning: the control node is older than 0.3.0"; !strings.Contains(messages, want) {
		t.Errorf("got %q, %v, want %q", messages, err, want)
	}
}
