package fleet

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/control/apply/rollout"
	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// session is a node's stream and its state. Fleet.mu guards the node field and all fields below it.
type session struct {
	fleet  *Fleet
	name   string
	stream Stream
	wake   chan struct{} // capacity 1
	ctx    context.Context
	end    context.CancelCauseFunc

	node         Node // shown in status
	applied      *fleetv1.Release
	offer        *offer
	refused      *refusal
	options      []string // supported config options added since 0.1.0
	needsFull    bool     // the last delta failed to apply
	leaving      bool
	bootID       string
	streamSeq    uint64   // orders a node's streams
	sentControls []string // control node endpoints last sent
	sentSeeds    []string // gossip seeds last sent
	lastReceived time.Time
	backends     map[BackendKey]*fleetv1.BackendStatus
	endpoints    map[BackendKey]map[string]*fleetv1.EndpointStatus // by address; counted in backendBytes
	sentCAHash   []byte                                            // CA hash last sent
	sentKeys     [][]byte                                          // gossip keys last sent
	// issued is the version of the issued certificates that the node will have once it receives all messages
	// sent so far. It is nil if the node does not support issued certificates.
	issued *issuedState
	// endpointLists holds the endpoint lists that the node will have once it receives all messages sent so far.
	// It is nil if the node does not support endpoint lists.
	endpointLists *endpointLists

	sentReleaseKeys   [][]byte // release keys last sent
	learnsReleaseKeys bool     // the node supports release key updates
	retryDelay        time.Duration
	// backendBytes is the encoded size of backends.
	backendBytes     int
	commands         map[uint64]*command // pending commands by ID
	journaledRefusal string              // last refusal in the journal
	eventBudget      eventBudget
}

// Errors that end a node's stream. The node logs them too.
var (
	// ErrClosed means that this control node is shutting down.
	ErrClosed = errors.New("control node is stopping")
	// ErrReplaced means that the node opened another stream.
	ErrReplaced = errors.New("superseded by a newer stream from the same node")
	// ErrDuplicateIdentity means that two running processes share a node's identity.
	ErrDuplicateIdentity = errors.New("another process with this node's identity is connected; " +
		"enroll each node separately instead of copying its data directory")
	// ErrHello means that the stream did not begin with Hello.
	ErrHello = errors.New("stream did not begin with a Hello message")
	// ErrStalled means that the node did not receive a message within SendTimeout.
	ErrStalled = errors.New("timed out sending a message to the node")
)

const (
	// helloTimeout is the timeout for receiving Hello.
	helloTimeout = 10 * time.Second
	// silenceTimeout is the idle time after which a node is considered silent. Nodes send a Status every
	// second.
	silenceTimeout = 5 * time.Second
)

// Serve runs a node's stream until it ends, and returns a nil error if the node closed it. name comes from
// the node's certificate. left reports whether the node announced its shutdown, which the caller may persist.
func (f *Fleet) Serve(name string, stream Stream) (left bool, err error) {
	hello, err := f.receiveHello(stream)
	if err != nil {
		return false, err
	}
	if hello.GetCopied() && (f.options.Replaceable == nil || !f.options.Replaceable(name)) {
		f.recordCopy(stream.Context(), name)
		return false, ErrDuplicateIdentity
	}
	s, err := f.addSession(name, hello, stream)
	if err != nil {
		return false, err
	}
	f.options.Logger.Info("node connected", "node", name, "revision", hello.GetApplied().GetRevision(),
		"on_disk", hello.GetStored().GetRevision(), "version", s.node.Version)
	<-s.ctx.Done()
	err = context.Cause(s.ctx)
	left = f.removeSession(s, err)
	f.options.Logger.Info("node disconnected", "node", name, "left", left, "reason", err)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return left, err
}

func (f *Fleet) receiveHello(stream Stream) (*fleetv1.Hello, error) {
	type received struct {
		m   *fleetv1.FromNode
		err error
	}
	first := make(chan received, 1)
	if !f.start(func() {
		m, err := stream.Recv()
		first <- received{m, err}
	}) {
		return nil, ErrClosed
	}
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select {
	case got := <-first:
		if got.err != nil {
			return nil, fmt.Errorf("receive Hello: %w", got.err)
		}
		if got.m.GetHello() == nil {
			return nil, ErrHello
		}
		return got.m.GetHello(), nil
	case <-timer.C:
		return nil, fmt.Errorf("%w within %s", ErrHello, helloTimeout)
	case <-f.closed:
		return nil, ErrClosed
	}
}

// addSession registers a session and starts its goroutines. They exit when the stream's context is done,
// which happens only after Serve returns, so Close rather than Serve waits for them.
func (f *Fleet) addSession(name string, hello *fleetv1.Hello, stream Stream) (*session, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.isClosed() || f.redirecting {
		return nil, ErrClosed
	}
	ctx, end := context.WithCancelCause(stream.Context())
	s := &session{
		fleet: f, name: name, stream: stream, ctx: ctx, end: end,
		wake:     make(chan struct{}, 1),
		applied:  boundRelease(hello.GetApplied()),
		backends: map[BackendKey]*fleetv1.BackendStatus{}, commands: map[uint64]*command{},
		bootID:       clip(hello.GetBootId()),
		options:      boundOptions(hello.GetOptions()),
		lastReceived: f.options.Now(),
		issued:       issuedOf(hello.GetIssued()),
		node: Node{
			Name: name, Connected: true, Since: f.options.Now(), Version: clip(hello.GetVersion()),
			BootID: clip(hello.GetBootId()), Ephemeral: &hello.Ephemeral, Host: f.hostOf(stream.Context()),
			Status: &fleetv1.Status{Issued: boundIssued(hello.GetIssued())},
		},

		learnsReleaseKeys: len(hello.GetReleaseKeys()) > 0,
	}
	s.initEndpointLists(hello.GetEndpoints())
	s.retryDelay = f.options.RefusedRetryDelay
	if s.missedReleaseKey() {
		s.retryDelay = min(s.retryDelay, renewalTime)
	}
	before := f.disconnected[name]
	if old := f.sessions[name]; old != nil {
		before = old.node
		// Allow the same process to reconnect, or a new process to replace a process that has gone silent.
		if old.bootID != s.bootID && !old.silent() {
			end(ErrDuplicateIdentity)
			return nil, ErrDuplicateIdentity
		}
		old.end(ErrReplaced)
	}
	s.node.Status.Listen = before.Status.GetListen() // keep the address until the first Status
	s.node.Status.Draining = before.BootID == s.bootID && before.Status.GetDraining()
	f.streamSeq++
	s.streamSeq = f.streamSeq
	f.sessions[name] = s
	delete(f.disconnected, name)
	f.options.Journal.Add(journal.NodeConnected, name, connectMessage(s))
	s.resolveLocalDuplicate()
	f.group.Go(func() { s.end(s.send()) })
	f.group.Go(func() { s.end(s.receive()) })
	s.wakeUp()
	f.notify()
	return s, nil
}

func (f *Fleet) removeSession(s *session, reason error) (left bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sessions[s.name] != s {
		return false // replaced by a newer session
	}
	delete(f.sessions, s.name)
	last := s.view()
	last.Connected, last.Left, last.Since = false, s.leaving, f.options.Now()
	f.disconnected[s.name] = last
	if s.leaving {
		f.options.Journal.Add(journal.NodeLeft, s.name, "shut down gracefully")
	} else {
		f.options.Journal.Add(journal.NodeDisconnected, s.name, "connection closed: "+reason.Error())
	}
	f.notify()
	return s.leaving
}

// silent reports whether a node has stopped sending, in which case its machine may be down even though the
// connection is still open. The caller must hold mu.
func (s *session) silent() bool { return s.fleet.options.Now().Sub(s.lastReceived) >= silenceTimeout }

func (s *session) wakeUp() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// transmit sends one message and closes the stream on timeout, since Send can block forever.
func (s *session) transmit(m *fleetv1.ToNode) error {
	stalled := time.AfterFunc(s.fleet.options.SendTimeout, func() { s.end(ErrStalled) })
	defer stalled.Stop()
	return s.stream.Send(m)
}

// send runs the send loop. It is the only writer to the node's stream.
func (s *session) send() error {
	welcome := &fleetv1.ToNode{Message: &fleetv1.ToNode_Welcome{Welcome: s.fleet.options.Welcome()}}
	welcome.GetWelcome().Issued = s.fleet.issuedVersion()
	s.sentControls, s.sentKeys = welcome.GetWelcome().GetControls(), welcome.GetWelcome().GetGossipKeys()
	s.sentReleaseKeys = welcome.GetWelcome().GetReleaseKeys()
	if err := s.transmit(welcome); err != nil {
		return err
	}
	retry := time.NewTicker(s.retryDelay)
	defer retry.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case <-s.wake:
		case <-retry.C:
		}
		for {
			act := s.next()
			if act == nil {
				act = s.nextCommand()
			}
			if act == nil {
				break
			}
			if err := act(); err != nil {
				return err
			}
		}
	}
}

// next returns a function that sends the node's next message, or nil. A node ahead of the target is not rolled
// back: it received its release from another control node, and this control node has yet to catch up.
func (s *session) next() func() error {
	f := s.fleet
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.redirecting {
		return s.redirect()
	}
	if update := s.caUpdate(); update != nil {
		return update
	}
	if update := s.gossipKeysUpdate(); update != nil {
		return update
	}
	if update := s.releaseKeysUpdate(); update != nil { // must precede offers signed with the new key
		return update
	}
	if f.controls != nil && !slices.Equal(f.controls, s.sentControls) || !slices.Equal(f.seeds, s.sentSeeds) {
		s.sentControls, s.sentSeeds = f.controls, f.seeds
		return s.controlsUpdate(&fleetv1.Controls{Endpoints: f.controls, GossipSeeds: f.seeds})
	}
	if update := s.issuedUpdate(); update != nil { // must precede the bundle, which makes a new node ready
		return update
	}
	if update := s.endpointListsUpdate(); update != nil { // must precede the bundle that uses the lists
		return update
	}
	if s.node.Status.GetStopping() {
		return nil
	}
	want := s.wanted()
	if s.offer != nil && s.offer.commit {
		return nil // the next delta needs the committed bundle as its base
	}
	if s.offer != nil && s.offer.target != want {
		nonce, open := s.offer.nonce, s.offer.state == rollout.Offered || s.offer.state == rollout.Prepared
		s.offer = nil
		if open {
			return s.abort(nonce)
		}
	}
	if s.offer != nil && s.offer.state == rollout.Refused && f.proposed != want {
		s.offer = nil // the node was skipped and receives the target later
	}
	if want == nil {
		return nil
	}
	if s.offer == nil {
		if sameRelease(s.applied, want.Release) || want != f.proposed && Newer(s.applied, want.Release) ||
			s.refused.blocks(want, f.options.Now()) {
			return nil
		}
		if log := s.refuseUnsupported(want); log != nil {
			return func() error { log(); return nil }
		}
		return s.startOffer(want)
	}
	if s.offer.state == rollout.Prepared && want != f.proposed {
		s.offer.commit = true
		return s.commit(s.offer.nonce)
	}
	return nil
}

// redirect returns a function that sends a Redirect and ends the session. The caller must hold mu.
func (s *session) redirect() func() error {
	m := &fleetv1.ToNode{
		Message: &fleetv1.ToNode_Redirect{
			Redirect: &fleetv1.Redirect{Spread: durationpb.New(s.fleet.redirectSpread)},
		},
	}
	return func() error {
		if err := s.transmit(m); err != nil {
			return err
		}
		return ErrClosed
	}
}

func (s *session) controlsUpdate(m *fleetv1.Controls) func() error {
	return func() error { return s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_Controls{Controls: m}}) }
}

func (s *session) commit(nonce uint64) func() error {
	return func() error {
		return s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_Commit{Commit: &fleetv1.Commit{Nonce: nonce}}})
	}
}

func (s *session) abort(nonce uint64) func() error {
	return func() error {
		return s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_Abort{Abort: &fleetv1.Abort{Nonce: nonce}}})
	}
}

func (s *session) receive() error {
	f := s.fleet
	for {
		m, err := s.stream.Recv()
		if err != nil {
			return err
		}
		f.mu.Lock()
		s.lastReceived = f.options.Now()
		changed, log := s.handle(m)
		if changed { // an unchanged Status must not wake any goroutine
			f.notify()
			s.wakeUp()
		}
		f.mu.Unlock()
		if log != nil {
			log() // after unlocking, because logging can block
		}
	}
}

// handle processes one message, ignoring results with a stale nonce. It returns whether to notify watchers,
// and an optional function to call for logging. The caller must hold mu.
func (s *session) handle(m *fleetv1.FromNode) (changed bool, log func()) {
	switch m := m.GetMessage().(type) {
	case *fleetv1.FromNode_Prepared:
		if o := s.offer; o != nil && o.nonce == m.Prepared.GetNonce() && o.state == rollout.Offered {
			o.state = rollout.Prepared
			if refusals := m.Prepared.GetRefusals(); len(refusals) > 0 {
				return true, s.recordRefusal(refusals)
			}
			return true, nil
		}
	case *fleetv1.FromNode_Committed:
		if o := s.offer; o != nil && o.nonce == m.Committed.GetNonce() && o.commit {
			return true, s.recordCommit(boundRelease(m.Committed.GetApplied()))
		}
	case *fleetv1.FromNode_NeedFull:
		if o := s.offer; o != nil && o.nonce == m.NeedFull.GetNonce() && o.state == rollout.Offered {
			return true, s.handleNeedFull(clip(m.NeedFull.GetReason()))
		}
	case *fleetv1.FromNode_Status:
		notes := s.node.Status.GetNotes()
		transitions := s.transitions(m.Status)
		changed = s.updateStatus(m.Status)
		s.journalTransitions(transitions)
		return changed, s.reportNotes(notes, s.node.Status.GetNotes())
	case *fleetv1.FromNode_Answer:
		s.handleResult(m.Answer)
	case *fleetv1.FromNode_Leaving:
		s.leaving = true
		return true, nil
	}
	return false, nil
}

// untilReconnect is a retry delay longer than any stream's lifetime. Retrying on the same stream is pointless,
// because a node's supported config options change only when its binary is replaced.
const untilReconnect = 100 * 365 * 24 * time.Hour
