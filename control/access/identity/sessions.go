package identity

import (
	"context"
	"sync"
)

// Sessions are the running streams or calls of peers that can be revoked. The zero value is empty and ready to use.
type Sessions struct {
	mu   sync.Mutex // guards open
	open map[*session]struct{}
}

type session struct {
	peer Peer
	end  context.CancelCauseFunc
}

// Add returns a context that EndIf can end. The caller must call done when the stream or call is over.
func (s *Sessions) Add(ctx context.Context, peer Peer) (_ context.Context, done func()) {
	added := &session{peer: peer}
	ctx, added.end = context.WithCancelCause(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		s.open = map[*session]struct{}{}
	}
	s.open[added] = struct{}{}
	return ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.open, added)
		added.end(nil)
	}
}

// EndIf ends each session whose peer check rejects; the error becomes the cause of its context.
func (s *Sessions) EndIf(check func(Peer) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for open := range s.open {
		if err := check(open.peer); err != nil {
			open.end(err)
		}
	}
}
