package replication

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// ErrInterrupted ends a dry run because an apply has begun.
var ErrInterrupted = errors.New("an apply has begun; try again when it has ended")

// Lock makes applies, restores and joins of controls exclude each other: while one holds it, the active revision
// does not change under it. A dry run holds it too, because nodes prepare one bundle at a time, but gives way to all others.
type Lock struct {
	held       chan struct{} // capacity 1
	leadership *Leadership

	mu        sync.Mutex
	waiting   int                     // how many wait for the lock, apart from dry runs
	interrupt context.CancelCauseFunc // of the dry run that holds it; nil: there is none
}

// NewLock returns an unlocked Lock.
func NewLock(l *Leadership) *Lock {
	return &Lock{held: make(chan struct{}, 1), leadership: l}
}

// Acquire waits for the lock, and until this control has confirmed that it leads. It ends a dry run. An error means that nothing was changed.
func (l *Lock) Acquire(ctx context.Context) (release func(), err error) {
	l.wait(1)
	defer l.wait(-1)
	return l.take(ctx)
}

// wait counts who waits for the lock, and ends a dry run that holds it.
func (l *Lock) wait(more int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waiting += more; l.waiting > 0 && l.interrupt != nil {
		l.interrupt(ErrInterrupted)
	}
}

// AcquireFor is acquire for an apply or its dry run. The context of a dry run ends with ErrInterrupted as soon as another call wants the lock.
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
	l.wait(0) // an apply may have come before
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
		return nil, fmt.Errorf("wait for another apply to end: %w", context.Cause(ctx))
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

// TryAcquire takes the lock if it is free. It does not confirm that this control leads.
func (l *Lock) TryAcquire() (release func(), ok bool) {
	select {
	case l.held <- struct{}{}:
		return func() { <-l.held }, true
	default:
		return nil, false
	}
}
