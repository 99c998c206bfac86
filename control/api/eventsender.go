package api

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// maxQueuedBytes limits the size of the queue for a slow caller. When the queue is full, all events
	// except the result are dropped. Changing every route of a maximum-size config fills half the queue.
	maxQueuedBytes = 64 << 20
	// Once the rollout has finished, the caller must read each remaining event within readTimeout, and all of
	// them within finishTimeout.
	readTimeout   = 10 * time.Second
	finishTimeout = 5 * time.Minute
)

// errSlowCaller aborts a call whose caller has stopped reading.
var errSlowCaller = errors.New("client stopped reading the response; see pyservectl status and history for the outcome")

// eventSender queues rollout events so that a slow caller cannot stall its own rollout and thereby block all
// later rollouts.
type eventSender struct {
	ctx  context.Context
	send func(*operatorv1.ApplyEvent) error
	wake chan struct{} // capacity 1; signaled when queue or ended changes
	sent chan struct{} // capacity 1; signaled after each send
	done chan struct{} // closed when run returns

	mu     sync.Mutex // guards the fields below
	queue  []*operatorv1.ApplyEvent
	bytes  int // total size of the queued events
	ended  bool
	failed error
}

// newEventSender starts a sender. The caller must call finish. The sender's goroutine may run until ctx, the
// RPC's context, is done, because nothing else interrupts a blocked send.
func newEventSender(ctx context.Context, send func(*operatorv1.ApplyEvent) error) *eventSender {
	s := &eventSender{ctx: ctx, send: send, wake: make(chan struct{}, 1), sent: make(chan struct{}, 1), done: make(chan struct{})}
	go s.run()
	return s
}

// emit queues an event. It does not block.
func (s *eventSender) emit(event *operatorv1.ApplyEvent) {
	size := proto.Size(event)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed != nil || s.bytes+size > maxQueuedBytes && event.GetResult() == nil {
		return
	}
	s.queue = append(s.queue, event)
	s.bytes += size
	signal(s.wake)
}

func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

func (s *eventSender) run() {
	defer close(s.done)
	for {
		event, ended := s.next()
		switch {
		case event == nil && ended:
			return
		case event == nil:
			select {
			case <-s.wake:
			case <-s.ctx.Done():
				return
			}
		default:
			if err := s.send(event); err != nil {
				s.fail(err)
				return
			}
			signal(s.sent)
		}
	}
}

// next dequeues the oldest event. If the queue is empty, it returns nil, and ended reports whether the event
// stream has ended.
func (s *eventSender) next() (event *operatorv1.ApplyEvent, ended bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 {
		return nil, s.ended
	}
	event = s.queue[0]
	s.queue[0] = nil
	s.queue = s.queue[1:]
	s.bytes -= proto.Size(event)
	return event, false
}

// fail records the send error and discards the queue.
func (s *eventSender) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed == nil {
		s.failed = err
	}
	s.queue, s.bytes = nil, 0
}

// finish waits until the caller has received all events. It returns the send error, or errSlowCaller on
// timeout, in which case returning from the RPC unblocks the pending send.
func (s *eventSender) finish() error {
	s.mu.Lock()
	s.ended = true
	s.mu.Unlock()
	signal(s.wake)
	read, all := time.NewTimer(readTimeout), time.NewTimer(finishTimeout)
	defer read.Stop()
	defer all.Stop()
	for {
		select {
		case <-s.done:
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.failed
		case <-s.sent:
			read.Reset(readTimeout)
		case <-s.ctx.Done():
			s.fail(context.Cause(s.ctx))
			return context.Cause(s.ctx)
		case <-read.C:
			s.fail(errSlowCaller)
			return fmt.Errorf("%w: read stalled for %s", errSlowCaller, readTimeout)
		case <-all.C:
			s.fail(errSlowCaller)
			return fmt.Errorf("%w: response not fully read within %s", errSlowCaller, finishTimeout)
		}
	}
}
