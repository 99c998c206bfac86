package replication

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// ErrInterrupted is the cancellation cause when an apply preempts a dry run.
var ErrInterrupted = errors.New("interrupted by a config apply; try again when the apply has finished")

// Lock serializes applies, restores and control node joins, so that the active revision does not change while
// the lock is held. Dry runs also hold the lock, because nodes prepare one bundle at a time, but any other
// caller preempts a dry run.
type Lock struct {
	held       chan struct{} // capacity 1
	leadership *Leadership

	mu        sync.Mutex
	waiting   int                     // number of waiters, excluding dry runs
	interrupt context.CancelCauseFunc // cancels the dry run holding the lock, or nil
}

// NewLock returns an unlocked Lock.
func NewLock(l *Leadership) *Lock {
	return &Lock{held: make(chan struct{}, 1), leadership: l}
}

// Acquire takes the lock, preempting a dry run, and confirms leadership. An error means that nothing was
// changed.
func (l *Lock) Acquire(ctx context.Context) (release func(), err error) {
	l.wait(1)
	defer l.wait(-1)
	return l.take(ctx)
}

// wait adjusts the waiter count by the given delta. If the resulting count is positive, it cancels any dry run
// that holds the lock.
func (l *Lock) wait(more int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waiting += more; l.waiting > 0 && l.interrupt != nil {
		l.interrupt(ErrInterrupted)
	}
}

// AcquireFor is like Acquire, but also supports dry runs. A dry run's context is canceled with ErrInterrupted
// as soon as another caller requests the lock.
func (l *Lock) AcquireFor(ctx context.Context, dryRun bool) (during context.Context, release func(), err error) {
	if !dryRun {
		release, err = l.Acquire(ctx)
		return ctx, release, err
	}
	free, err := l.take(ctx)
	if err != nil {
		return ctx, nil, err
	}
	during, interrupt := context.WithCancelCause(ctx)
	set := func(f context.CancelCauseFunc) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.interrupt = f
	}
	set(interrupt)
	l.wait(0) // an apply may already be waiting
	return during, func() {
		set(nil)
		interrupt(nil)
		free()
	}, nil
}

func (l *Lock) take(ctx context.Context) (release func(), err error) {
	select {
	case l.held <- struct{}{}:
		release = func() { <-l.held }
	case <-ctx.Done():
		return nil, fmt.Errorf("stopped waiting for another apply to finish: %w", context.Cause(ctx))
	}
	if ctx.Err() != nil { // select chooses at random when both are ready
		release()
		return nil, fmt.Errorf("nothing was changed: %w", context.Cause(ctx))
	}
	if err := l.leadership.Confirm(ctx); err != nil {
		release()
		return nil, fmt.Errorf("nothing was changed: %w", err)
	}
	return release, nil
}

// TryAcquire takes the lock if it is free. It does not confirm leadership.
func (l *Lock) TryAcquire() (release func(), ok bool) {
	select {
	case l.held <- struct{}{}:
		return func() { <-l.held }, true
	default:
		return nil, false
	}
}
