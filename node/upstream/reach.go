package upstream

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
)

// maxReached is the number of a pool's endpoints that Reach tries.
const maxReached = 16

// Reach returns an error unless one of the pool's backends accepts a connection. It sends no data, and does not affect
// health verdicts. SRV names that are not resolved yet count as reachable.
func (p *Pool) Reach(ctx context.Context) error {
	var targets []*Backend
	err := errors.New("every backend has the weight 0")
	for _, m := range p.Members() {
		switch b := m.Backend; {
		case m.Weight == 0:
		case b.set == nil || b.set.feed.isHost():
			targets = append(targets, b)
		case len(b.Endpoints()) == 0 && b.set.feed.watcher != nil:
			return nil
		default:
			targets = slices.DeleteFunc(append(targets, b.Endpoints()...), (*Backend).IsUnready)
			err = fmt.Errorf("%s: %w", b.Address(), errNoEndpoints)
		}
	}
	if len(targets) == 0 {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	failures := make([]error, min(len(targets), maxReached))
	var group sync.WaitGroup
	for i := range failures {
		group.Go(func() {
			conn, err := targets[i].connect(ctx, 0)
			if failures[i] = err; err == nil {
				conn.Close()
				cancel()
			}
		})
	}
	group.Wait()
	for _, err := range failures {
		if err == nil || IsLocal(err) { // a lack of file descriptors says nothing about the backend
			return nil
		}
	}
	return failures[0]
}
