// Package daemon provides the startup and shutdown helpers shared by the pyserve commands. Its subpackages
// integrate a process with its host.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/pyserve/pyserve/node/downstream/listener"
)

// Listen listens on a TCP address. flag, if not empty, is named in the error message.
func Listen(flag, address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		if flag != "" {
			flag = "--" + flag + ": "
		}
		return nil, fmt.Errorf("%scannot listen on %s: %w%s", flag, address, rootCause(err), listener.Hint(address, err))
	}
	return l, nil
}

// CheckPort returns the error of Listen, if any. It ignores an empty address.
func CheckPort(flag, address string) error {
	if address == "" {
		return nil
	}
	l, err := Listen(flag, address)
	if err != nil {
		return err
	}
	return l.Close()
}

// rootCause strips the prefix "listen tcp 127.0.0.1:80: bind: " from a net error.
func rootCause(err error) error {
	for inner := errors.Unwrap(err); inner != nil; inner = errors.Unwrap(err) {
		err = inner
	}
	return err
}

// Cleanups undoes startup steps in reverse order. Add each cleanup as soon as its step succeeds.
type Cleanups []func(context.Context) error

// Add registers a cleanup.
func (c *Cleanups) Add(undo func(context.Context) error) { *c = append(*c, undo) }

// Run runs all cleanups and joins their errors. ctx bounds graceful shutdown.
func (c *Cleanups) Run(ctx context.Context) error {
	var problems []error
	for _, undo := range slices.Backward(*c) {
		problems = append(problems, undo(ctx))
	}
	*c = nil
	return errors.Join(problems...)
}

// CloseListener returns a cleanup that closes l if it is still open.
func CloseListener(l net.Listener) func(context.Context) error {
	return func(context.Context) error {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	}
}

// LogDrainTimeout reports requests that were aborted at the end of a drain.
func LogDrainTimeout(logger *slog.Logger, reason error) {
	logger.Warn("drain timeout: aborted the remaining requests; see server.timeouts.drain", "reason", reason)
}

// RunInBackground calls run in a goroutine. The returned function cancels it and waits for it to return.
func RunInBackground(run func(context.Context)) func(context.Context) error {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		run(ctx)
	}()
	return func(context.Context) error {
		cancel()
		<-done
		return nil
	}
}
