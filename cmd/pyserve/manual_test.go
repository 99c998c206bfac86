package main

import (
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/manual/manualtest"
)

func TestCommandsInTheManual(t *testing.T) { manualtest.CheckCommands(t, newRoot) }
