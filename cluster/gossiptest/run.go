package gossiptest

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/e2e/testenv"
)

// linger is how long memberlist's goroutines may take to end after its shutdown, in fake time. memberlist does not wait for
// them, but a synctest bubble must be empty at its end.
const linger = time.Minute

// Run is [testenv.Bubble] for members of a Network. It waits for memberlist's last goroutines.
func Run(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	testenv.Bubble(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(linger) })
		f(t)
	})
}
