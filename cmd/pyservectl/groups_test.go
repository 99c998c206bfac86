package main

import (
	"strings"
	"testing"
)

func TestEveryCommandHasAGroup(t *testing.T) {
	for _, cmd := range newRoot().Commands() {
		if cmd.GroupID == "" {
			t.Errorf("%s has no group: add it to commandGroups", cmd.Name())
		}
	}
	help, _, err := run(t, "", "--help")
	if err != nil || !strings.Contains(help, "Change the config:\n  apply ") || strings.Contains(help, "Additional Commands") {
		t.Errorf("got %v and\n%swant every command in a group", err, help)
	}
}
