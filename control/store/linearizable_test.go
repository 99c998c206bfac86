package store

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
)

// register is the model that the history is checked against: the number and document of the active revision.
type register struct {
	number   uint64
	document string
}

// call is a read or, with a document, a commit that expects a parent.
type call struct {
	parent   uint64
	document string
}

type outcome struct {
	register
	conflict bool
	unknown  bool
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, output any) (bool, any) {
		now, in, out := state.(register), input.(call), output.(outcome)
		next := register{now.number + 1, in.document}
		switch {
		case in.document == "":
			return out.register == now, now
		case out.unknown && now.number == in.parent:
			return true, next
		case out.unknown:
			return true, now
		case out.conflict:
			return now.number != in.parent, now
		}
		return now.number == in.parent && out.register == next, next
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v → %+v", input, output) },
}

// clients call the current leader and record each call's timing and result.
type clients struct {
	trio  *trio
	clock atomic.Int64 // orders the calls and returns; many share an instant of virtual time
	count atomic.Int64 // number of documents
	large bool         // the revisions need uploads
	seen  uint64       // the revision of the last hasProgress

	mu      sync.Mutex // guards history
	history []porcupine.Operation
}

func (c *clients) run(ctx context.Context, id int) {
	for ctx.Err() == nil {
		pause(time.Duration(rand.IntN(8)) * 10 * time.Millisecond) // clients often start together
		seen, ok := c.do(ctx, id, call{})
		if ok && rand.IntN(3) > 0 {
			c.do(ctx, id, call{seen.number, fmt.Sprintf("document %d", c.count.Add(1))})
		}
	}
}

// do makes one call. While the outcome is unknown, it retries with the same request ID and a growing timeout.
func (c *clients) do(ctx context.Context, id int, in call) (outcome, bool) {
	called, request := c.clock.Add(1), NewRequestID()
	out, known, timeout := outcome{unknown: true}, false, 2*time.Second
	for !known && ctx.Err() == nil {
		if s := c.leading(); s != nil {
			attempt, cancel := context.WithTimeout(ctx, timeout)
			out, known = c.attempt(attempt, s, in, request)
			cancel()
			timeout = min(2*timeout, 30*time.Second)
		} else {
			pause(5 * time.Millisecond)
		}
	}
	if !known && in.document == "" {
		return out, false // a read without a result needs no check
	}
	returned := c.clock.Add(1)
	if !known {
		returned = math.MaxInt64
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.history = append(c.history, porcupine.Operation{ClientId: id, Input: in, Call: called, Output: out, Return: returned})
	return out, known
}

func (c *clients) calls() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.history)
}

func (c *clients) leading() *Store {
	c.trio.mu.Lock()
	defer c.trio.mu.Unlock()
	for _, s := range c.trio.stores {
		if s.IsLeader() {
			return s
		}
	}
	return nil
}

// attempt makes one attempt. It returns false if the outcome is unknown.
func (c *clients) attempt(ctx context.Context, s *Store, in call, request RequestID) (outcome, bool) {
	if s.Replica.Sync(ctx) != nil {
		return outcome{unknown: true}, false
	}
	if in.document == "" {
		if active := s.Active(); active != nil {
			return outcome{register: register{active.Number, string(active.Document)}}, true
		}
		return outcome{}, true
	}
	body := in.document
	if c.large {
		body = largeBody(body)
	}
	b, err := bundle.New([]bundle.Resource{{Key: bundle.Key{Kind: model.KindRoute, Name: "a"}, Body: []byte(body)}})
	if err != nil {
		panic(err)
	}
	r, err := s.Commit(ctx, Proposal{
		Release: releaseOf(1, in.parent+1, b), Parent: in.parent, Bundle: b, Document: []byte(in.document),
		Author: "admin", Request: request,
	})
	switch {
	case err == nil:
		return outcome{register: register{r.Number, in.document}}, true
	case errors.Is(err, ErrConflict):
		return outcome{conflict: true}, true
	}
	return outcome{unknown: true}, false
}

func pause(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	<-timer.C
}

// crash stops a store as kill -9 would: it finishes no writes and transfers no leadership.
func (c *trio) crash(name string) {
	c.mu.Lock()
	s := c.stores[name]
	delete(c.stores, name)
	c.mu.Unlock()
	s.Replica.mu.Lock()
	s.Replica.closed = true
	e := s.Replica.engine
	s.Replica.mu.Unlock()
	close(s.Replica.storage.closing)
	if err := errors.Join(e.shutdown(), s.Replica.storage.Close(), s.Replica.lock.Close()); err != nil {
		c.t.Error(err)
	}
}

func chaosDuration(t *testing.T) time.Duration {
	if value := os.Getenv("PYSERVE_STORE_CHAOS"); value != "" {
		d, err := time.ParseDuration(value)
		if err != nil {
			t.Fatalf("PYSERVE_STORE_CHAOS: %v", err)
		}
		return d
	}
	if testing.Short() {
		return 5 * time.Second
	}
	return 12 * time.Second
}

// TestNoWriteIsLostOrDoneTwice kills and isolates leaders while clients read and write. It then checks that the results
// are linearizable. PYSERVE_STORE_CHAOS sets the virtual duration, 12s by default.
func TestNoWriteIsLostOrDoneTwice(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		checkLinearizable(t, &clients{trio: newTrio(t, "c1", "c2", "c3")})
	})
}

// TestNoUploadIsLostOrDoneTwice does the same with revisions that are uploaded in parts.
func TestNoUploadIsLostOrDoneTwice(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		clients := &clients{trio: newUploadTrio(t), large: true}
		checkLinearizable(t, clients)
		if used := clients.trio.leader().machine.usedVersion(); used < uploadVersion {
			t.Errorf("only commands up to version %d were written", used)
		}
	})
}

func checkLinearizable(t *testing.T, clients *clients) {
	t.Helper()
	c := clients.trio
	// Only a slow link gives a write a duration in virtual time, so that a fault can interrupt it.
	speed := 20 << 10 // bytes per second
	if clients.large {
		speed = 4 * minUploadBytes
	}
	for _, name := range []string{"c1", "c2", "c3"} {
		c.network.Throttle(name+":1", speed)
	}

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	end := time.Now().Add(chaosDuration(t))
	var group sync.WaitGroup
	for id := range 4 {
		group.Go(func() { clients.run(ctx, id) })
	}
	kills, cuts := 0, 0
	for time.Now().Before(end) || kills < 3 || clients.calls() < 20 {
		pause(time.Duration(300+rand.IntN(500)) * time.Millisecond)
		leader := clients.leading()
		if leader == nil || clients.large && !clients.hasProgress(leader) {
			continue
		}
		name := c.nameOf(leader)
		if rand.IntN(4) == 0 {
			cuts++
			heal := c.network.Isolate(name)
			pause(time.Duration(rand.IntN(1200)) * time.Millisecond)
			heal()
			continue
		}
		kills++
		c.crash(name)
		pause(time.Duration(rand.IntN(300)) * time.Millisecond)
		c.open(name, "")
	}
	stop()
	group.Wait()
	result, info := porcupine.CheckOperationsVerbose(registerModel, clients.history, time.Minute)
	if result != porcupine.Ok {
		f, err := os.CreateTemp("", "history-*.html")
		if err == nil {
			err = errors.Join(porcupine.Visualize(registerModel, info, f), f.Close())
		}
		t.Errorf("the history is %s; see %s (%v)", result, f.Name(), err)
	}
	clients.checkAllStored(t)
	t.Logf("%d calls, %d leaders killed, %d cut off", len(clients.history), kills, cuts)
}

// hasProgress reports whether a revision was committed since it last returned true. An upload in
// parts must get the chance to complete.
func (c *clients) hasProgress(leader *Store) bool {
	active := leader.Active()
	if active == nil || active.Number == c.seen {
		return false
	}
	c.seen = active.Number
	return true
}

func (c *clients) checkAllStored(t *testing.T) {
	var s *Store
	testenv.Eventually(t, "a leader has all revisions", func() bool { // a partitioned leader may not have stepped down yet
		s = c.trio.leader()
		return s.Replica.Sync(t.Context()) == nil
	})
	kept := map[string]int{}
	for _, r := range s.Revisions() {
		found, err := s.Get(r.Number)
		if errors.Is(err, ErrNotKept) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		kept[string(found.Document)]++
	}
	whole := s.Revisions()[0].Number - uint64(len(kept))
	for _, op := range c.history {
		in, out := op.Input.(call), op.Output.(outcome)
		if in.document != "" && !out.unknown && !out.conflict && out.number > whole && kept[in.document] != 1 {
			t.Errorf("%q was kept as revision %d, and is there %d times", in.document, out.number, kept[in.document])
		}
	}
	for document, times := range kept {
		if times != 1 || !strings.HasPrefix(document, "document ") {
			t.Errorf("%q is there %d times", document, times)
		}
	}
}
