package main

import (
	"strings"
	"testing"
)

func TestGetWithoutSubcommandListsThemAll(t *testing.T) {
	get, _, err := newRoot().Find([]string{"get"})
	if err != nil {
		t.Fatal(err)
	}
	message := get.RunE(get, nil).Error()
	for _, sub := range get.Commands() {
		if !strings.Contains(message, sub.Name()) {
			t.Errorf("%q omits %s", message, sub.Name())
		}
	}
}
