package fleettest

import (
	"testing"
	"time"
)

// patience bounds Eventually.
const patience = time.Minute

// Eventually polls until ok returns true, for changes that other goroutines make.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	ticker := time.NewTicker(time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(patience); !ok(); <-ticker.C {
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %s", what, patience)
		}
	}
}
