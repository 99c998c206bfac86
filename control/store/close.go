package store

import (
	"errors"
	"fmt"
	"time"
)

func (r *Replica) close() error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.membershipMu.Lock()
	defer r.membershipMu.Unlock()
	var problems []error
	if r.storage != nil {
		r.drainWrites()
		close(r.storage.closing)
	}
	if e := r.engine; e != nil {
		problems = append(problems, e.shutdown())
		r.drainWrites()
		if e.network {
			if err := r.storage.saveCommitted(r.machine.appliedIndex()); err != nil {
				r.logger.Debug("cannot store the commit index", "error", err)
			}
		}
	}
	if r.storage != nil {
		problems = append(problems, r.storage.Close())
	}
	if r.lock != nil {
		problems = append(problems, r.lock.Close()) // unlock last, because another process may then open the directory
	}
	if err := errors.Join(problems...); err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// awaitWrites waits for in-flight writes, because raft never completes some futures after shutdown. It
// reports whether they finished within closeTimeout.
func (r *Replica) awaitWrites() bool {
	settled := make(chan struct{})
	go func() {
		r.writes.Wait()
		close(settled)
	}()
	timer := time.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-settled:
		return true
	case <-timer.C:
		return false
	}
}

func (r *Replica) drainWrites() {
	if !r.awaitWrites() {
		r.logger.Warn("closing the store with writes still in progress")
	}
}
