// Package batchtest lets tests run with and without write batching.
package batchtest

import (
	"log/slog"
	"os"
	"sync"
	"testing"

	"github.com/pyserve/pyserve/node/wire/batch"
)

// Batcher returns the process's Batcher, which may be nil. PYSERVE_WRITE_BATCHING selects its mode, if set.
// Otherwise every write is batched with -short and batching is off without it, so that CI covers both modes.
var Batcher = sync.OnceValue(func() *batch.Batcher {
	mode := batch.Off
	if name := os.Getenv("PYSERVE_WRITE_BATCHING"); name != "" {
		var err error
		if mode, err = batch.ParseMode(name); err != nil {
			panic("PYSERVE_WRITE_BATCHING: " + err.Error())
		}
	} else if testing.Short() {
		mode = batch.Always
	}
	return batch.New(mode, slog.Default())
})

// Always returns a Batcher that batches every write and is closed after the test. It skips the test if the system does
// not support batching.
func Always(t testing.TB) *batch.Batcher {
	b := batch.New(batch.Always, slog.Default())
	if b == nil {
		t.Skip("write batching is unavailable")
	}
	t.Cleanup(b.Close)
	return b
}
