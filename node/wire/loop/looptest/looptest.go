// Package looptest lets tests run with and without event loops, and fails them if code blocks on a loop.
package looptest

import (
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// Mode returns the mode that PYSERVE_EVENT_LOOPS selects. If that is unset, all connections use loops with -short and
// none without it, so that CI covers both models.
func Mode() batch.Mode {
	name := os.Getenv("PYSERVE_EVENT_LOOPS")
	switch mode, err := batch.ParseMode(name); {
	case err != nil:
		panic("PYSERVE_EVENT_LOOPS: " + err.Error())
	case name != "":
		return mode
	case testing.Short():
		return batch.Always
	}
	return batch.Off
}

// New returns loops that are closed after the test, or nil as [loop.New] does. The test fails if a task blocks.
func New(t testing.TB, mode batch.Mode) *loop.Set {
	loops := loop.New(loop.Options{
		Mode: mode, Batcher: batchtest.Batcher(), Logger: slog.New(slog.DiscardHandler), Inspect: Guard(t),
		CheckInterval: 2 * time.Millisecond,
	})
	t.Cleanup(loops.Close)
	return loops
}

// blockedStates are the goroutine states that scheduling delays and lock contention cannot explain.
var blockedStates = []string{"chan ", "select", "sleep", "IO wait", "sync.Cond.Wait", "sync.WaitGroup.Wait"}

// Guard returns a value for [loop.Options.Inspect] that fails the test if a stalled task is blocked.
func Guard(t interface{ Errorf(string, ...any) }) func() (stalled func(still func() bool)) {
	return func() func(func() bool) {
		own := make([]byte, 64)
		id, _, _ := strings.Cut(string(own[:runtime.Stack(own, false)]), "[") // "goroutine 7 "
		return func(still func() bool) {
			all := make([]byte, 4<<20)
			for stack := range strings.SplitSeq(string(all[:runtime.Stack(all, true)]), "\n\n") {
				state, found := strings.CutPrefix(stack, id+"[")
				has := func(s string) bool { return strings.HasPrefix(state, s) }
				if found && slices.ContainsFunc(blockedStates, has) && still() {
					t.Errorf("a task blocked its event loop; call Leave or Offload first:\n%s", stack)
				}
			}
		}
	}
}
