package batch

import (
	"cmp"
	"fmt"
	"log/slog"
)

// Mode determines when writes are batched, or when connections use event loops.
type Mode string

const (
	Auto   Mode = "auto"   // under load; also the meaning of the zero value
	Always Mode = "always" // even without load, for testing
	Off    Mode = "off"
)

// ParseMode returns the mode with the given name, or Auto if it is empty.
func ParseMode(name string) (Mode, error) {
	if m := cmp.Or(Mode(name), Auto); m == Auto || m == Always || m == Off {
		return m, nil
	}
	return "", fmt.Errorf("must be %s, %s or %s", Auto, Always, Off)
}

// New returns a Batcher, or nil if the mode is Off or the system does not support batching. Missing support and later
// failures are logged. The caller must call Close.
func New(mode Mode, logger *slog.Logger) *Batcher {
	if mode == Off {
		return nil
	}
	b := &Batcher{always: mode == Always}
	if !b.kernel.init(logger) {
		return nil
	}
	b.queues.New = func() any { return new(queue) }
	b.pending.New = func() any { return &Pending{done: make(chan struct{}, 1)} }
	return b
}

// Close releases the kernel's resources. Later writes are not batched.
func (b *Batcher) Close() {
	if b != nil {
		b.kernel.close()
	}
}
