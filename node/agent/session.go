package agent

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/report"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// session is one stream to a control node. The goroutine that calls run does all the work; the others only
// receive messages, enforce the shutdown deadline and run assertions.
type session struct {
	agent      *Agent
	control    *established
	openedWith string // PEM of the client certificate used by conn
	conn       *grpc.ClientConn
	stream     grpc.BidiStreamingClient[fleetv1.FromNode, fleetv1.ToNode]
	received   chan *fleetv1.ToNode
	tested     chan *fleetv1.NodeResult // results of assertions
	failed     chan error               // capacity 1
	stop       chan struct{}
	cancel     context.CancelFunc // cancels the stream
	group      sync.WaitGroup

	welcomed          time.Time // when the node was accepted, or zero
	offer             *offer
	issued            map[string][]byte // issued entries being received, or nil
	download          *download         // nil unless sites are being fetched
	prepared          *prepared
	reported          map[backendKey]report.BackendStatus // backends as last reported, or nil
	reportedEndpoints map[backendKey][]report.EndpointStatus
	failOpen          []string  // status note about fail-open routes, or nil
	authority         []byte    // the CA that should issue the certificate; nil means any
	nextRenewal       time.Time // earliest retry after a failed renewal
}

type backendKey struct{ route, address string }

const (
	// statusInterval is the interval of periodic status reports.
	statusInterval = time.Second
	// changePause is the minimum delay between status reports triggered by backend changes, each of which scans
	// all backends.
	changePause = 100 * time.Millisecond
	// leaveTimeout is the timeout for delivering the Leaving message.
	leaveTimeout = 2 * time.Second
	// renewalBackoff is the delay after a failed certificate renewal.
	renewalBackoff = 10 * time.Minute
	// renewalInterval is the minimum delay between routine renewals. If the node's clock is ahead by half a
	// certificate's lifetime, every new certificate looks due.
	renewalInterval = time.Hour
)

func newSession(a *Agent, control *established, conn *grpc.ClientConn,
	stream grpc.BidiStreamingClient[fleetv1.FromNode, fleetv1.ToNode], cancel context.CancelFunc) *session {
	return &session{
		agent: a, openedWith: a.identity.Load().CertificatePEM, control: control, conn: conn, stream: stream, cancel: cancel,
		received: make(chan *fleetv1.ToNode),
		tested:   make(chan *fleetv1.NodeResult),
		failed:   make(chan error, 1),
		stop:     make(chan struct{}),
	}
}

func (s *session) receive() {
	var pace bundle.Pace // decoding a large bundle is slow
	for {
		m, err := s.stream.Recv()
		pace.LongStep()
		if err != nil {
			s.failed <- err
			return
		}
		select {
		case s.received <- m:
		case <-s.stop:
			return
		}
	}
}

// limitShutdown cancels the stream leaveTimeout after ctx is done. Otherwise Send could block forever on a
// peer that has stopped reading.
func (s *session) limitShutdown(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-s.stop:
		return
	}
	limit := leaveTimeout
	if s.agent.isReplaced() {
		limit = replaceTimeout
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-timer.C:
		s.cancel()
	case <-s.stop:
	}
}

// close closes the stream and discards any uncommitted offer.
func (s *session) close() {
	s.agent.sites.control.Store(nil)
	close(s.stop)
	s.cancel()
	s.group.Wait()
	_ = s.agent.locked(func() error {
		s.discard()
		s.agent.session = nil
		s.agent.controlDisconnected()
		return nil
	})
}

// run is the session's event loop and the only sender on the stream.
func (s *session) run(ctx context.Context) error {
	s.group.Go(s.receive)
	s.group.Go(func() { s.limitShutdown(ctx) })
	if err := s.agent.locked(s.hello); err != nil {
		return s.sendFailure(err)
	}
	ticker := time.NewTicker(statusInterval)
	defer ticker.Stop()
	changed := s.agent.options.Node.Changed()
	var pause <-chan time.Time
	for {
		var act func() error
		select {
		case m := <-s.received:
			act = func() error { return s.handle(ctx, m) }
		case result := <-s.tested:
			act = func() error { return s.respond(result) }
		case <-ticker.C:
			act = func() error {
				s.refreshCertificate(ctx)
				s.retrySaveIdentity()
				s.agent.retrySave()
				s.agent.saveIssued(false)
				if !s.welcomed.IsZero() {
					s.agent.confirmEndpoints()
				}
				return s.sendStatus(false)
			}
		case <-s.agent.options.Docker.Changed():
			act = func() error { return s.sendStatus(false) }
		case <-s.agent.statusDue:
			act = func() error { return s.sendStatus(false) }
		case <-s.download.finished():
			act = func() error {
				then := s.download.then
				s.download = nil
				return then()
			}
		case <-changed:
			act = func() error { return s.sendStatus(true) }
			changed, pause = nil, time.After(s.reportPause())
		case <-pause:
			changed, pause = s.agent.options.Node.Changed(), nil
			continue
		case err := <-s.failed:
			return err
		case <-ctx.Done():
			return s.leave()
		}
		if err := s.agent.locked(act); errors.Is(err, errReplaced) {
			return s.awaitReplacement()
		} else if err != nil {
			return s.sendFailure(err)
		}
	}
}

func (s *session) hello() error {
	stored := s.agent.disk.stored
	if s.agent.foreign {
		stored = nil
	}
	return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Hello{Hello: &fleetv1.Hello{
		Name: s.agent.identity.Load().Name, BootId: s.agent.bootID, Version: s.agent.options.Version,
		Applied: s.agent.applied(), Stored: stored,
		Options:   model.NewerOptions(),
		Ephemeral: s.agent.options.Ephemeral, ReleaseKeys: s.agent.identity.Load().releaseKeysDigest(),
		Copied: s.agent.copied,
		Issued: s.agent.issued.version, Endpoints: s.agent.endpoints.known(),
	}}})
}

// sendFailure returns the cause of a failed Send. gRPC gives the sender only io.EOF and reports the cause to
// the receiver.
func (s *session) sendFailure(err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	for {
		select {
		case m := <-s.received: // of the messages that precede the error, only a Redirect explains it
			if redirect := m.GetRedirect(); redirect != nil {
				return &redirected{redirect.GetSpread()}
			}
		case reason := <-s.failed:
			return reason
		}
	}
}

// leave announces that the node is leaving, and waits until the stream is closed, either by the control node or
// by limitShutdown.
func (s *session) leave() error {
	if s.agent.isReplaced() {
		return s.awaitReplacement()
	}
	if err := s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Leaving{Leaving: &fleetv1.Leaving{}}}); err != nil {
		return err
	}
	if err := s.stream.CloseSend(); err != nil {
		return err
	}
	for {
		select {
		case <-s.received:
		case <-s.failed:
			return nil
		}
	}
}

// redirected is the error that terminates a stream to a stopping control node, so that the node connects to
// another control node.
type redirected struct {
	spread *durationpb.Duration // period over which nodes should reconnect, or nil
}

func (*redirected) Error() string { return "control node is stopping" }

func (s *session) handle(ctx context.Context, m *fleetv1.ToNode) error {
	switch m := m.GetMessage().(type) {
	case *fleetv1.ToNode_Welcome:
		return s.welcome(ctx, m.Welcome)
	case *fleetv1.ToNode_Offer:
		s.discard()
		s.offer = &offer{head: m.Offer}
		select {
		case s.agent.options.Offered <- struct{}{}:
		default:
		}
		return nil
	case *fleetv1.ToNode_OfferPart:
		return s.addPart(m.OfferPart)
	case *fleetv1.ToNode_Commit:
		return s.commit(m.Commit.GetNonce())
	case *fleetv1.ToNode_Question:
		return s.execute(m.Question)
	case *fleetv1.ToNode_Authority:
		s.authority = m.Authority.GetSha256()
		return nil // the certificate is renewed on the next tick
	case *fleetv1.ToNode_GossipKeys:
		return s.changeKeys(m.GossipKeys.GetKeys())
	case *fleetv1.ToNode_ReleaseKeys:
		return s.changeReleaseKeys(m.ReleaseKeys)
	case *fleetv1.ToNode_Issued:
		return s.addIssued(m.Issued)
	case *fleetv1.ToNode_Endpoints:
		return s.updateEndpoints(m.Endpoints)
	case *fleetv1.ToNode_Abort:
		if nonce := m.Abort.GetNonce(); s.offer != nil && s.offer.head.GetNonce() == nonce ||
			s.prepared != nil && s.prepared.nonce == nonce || s.download != nil && s.download.nonce == nonce {
			s.discard()
		}
		return nil
	case *fleetv1.ToNode_Controls:
		s.updateControls(m.Controls.GetEndpoints())
		s.updateSeeds(m.Controls.GetGossipSeeds())
		return nil
	case *fleetv1.ToNode_Redirect:
		return &redirected{m.Redirect.GetSpread()}
	default:
		return nil // unknown messages from newer control nodes are safe to ignore
	}
}

// execute runs a command and sends its result. For a drain it sends Status first, so that the node is listed
// as draining when the operator's command returns.
func (s *session) execute(command *fleetv1.NodeCommand) error {
	if command.GetAssertions() != nil {
		s.group.Go(func() { s.runAssertions(command) })
		return nil
	}

	result := s.agent.options.Node.Execute(command)
	if command.GetDrain() != nil {
		if err := s.sendStatus(false); err != nil {
			return err
		}
	}
	return s.respond(result)
}

func (s *session) respond(result *fleetv1.NodeResult) error {
	return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Answer{Answer: result}})
}

// runAssertions passes the result of a command to run. The requests end with the stream.
func (s *session) runAssertions(command *fleetv1.NodeCommand) {
	s.agent.options.Node.RunAssertions(s.stream.Context(), command, func(result *fleetv1.NodeResult) {
		select {
		case s.tested <- result:
		case <-s.stop:
		}
	})
}

// welcome handles the control node's Welcome message, which completes the handshake, and resets the reconnect
// backoff.
func (s *session) welcome(ctx context.Context, m *fleetv1.Welcome) error {
	a := s.agent
	s.welcomed = a.options.Now()
	a.awaitPurges(m.GetIssued())
	a.pause.reset()
	a.disconnectedSince = time.Time{}
	a.session = s
	a.control.Store(&s.control.Address)
	a.connected.Store(true)
	clear(a.loggedErrors)
	a.setCopied(false)
	a.options.Logger.Info("connected to control node", "control", m.GetControlName(), "address", s.control.Address)
	id := *a.identity.Load()
	known := slices.Equal(id.GossipSeeds, m.GetGossipSeeds())
	if keys := m.GetGossipKeys(); len(keys) > 0 && s.updateKeys(&id, keys) {
		known = false
	}
	if keys := m.GetReleaseKeys(); len(keys) > 0 && s.updateReleaseKeys(&id, keys) {
		known = false
	}
	id.GossipSeeds = m.GetGossipSeeds()
	if controls := validAddresses(m.GetControls()); len(controls) > 0 && !sameSet(controls, id.Controls) {
		id.Controls, known = controls, false
	}
	if fresh := m.GetVoucher(); len(fresh) > 0 && !bytes.Equal(fresh, id.Voucher) {
		id.Voucher, known = fresh, false
	}
	if renewed := s.renewIfDue(ctx, &id); renewed || !known {
		s.saveIdentity(&id)
	}
	s.activate(&id)
	a.sites.control.Store(s.conn)
	return s.sendStatus(true)
}

// updateControls stores the current control node addresses.
func (s *session) updateControls(endpoints []string) {
	id := *s.agent.identity.Load()
	controls := validAddresses(endpoints)
	if len(controls) == 0 || sameSet(controls, id.Controls) {
		return
	}
	id.Controls = controls
	s.saveIdentity(&id)
	s.agent.identity.Store(&id)
	s.agent.options.Logger.Info("control node list changed", "controls", controls)
}

// updateSeeds stores new gossip seeds and passes them to gossip.
func (s *session) updateSeeds(seeds []string) {
	id := *s.agent.identity.Load()
	if seeds = validAddresses(seeds); len(seeds) == 0 || sameSet(seeds, id.GossipSeeds) {
		return
	}
	id.GossipSeeds = seeds
	s.saveIdentity(&id)
	s.activate(&id)
}

// saveIdentity saves an identity for the next start.
func (s *session) saveIdentity(id *Identity) {
	err := id.save(s.agent.options.DataDir)
	if err != nil && !s.agent.identityUnsaved {
		s.agent.options.Logger.Error("cannot save the node's identity and the cluster addresses; retrying",
			"error", err)
	}
	s.agent.identityUnsaved = err != nil
}

func (s *session) retrySaveIdentity() {
	if s.agent.identityUnsaved {
		s.saveIdentity(s.agent.identity.Load())
	}
}

// refreshCertificate renews the certificate mid-stream. A stream can outlive its certificate, but opening the
// next stream requires a valid certificate.
func (s *session) refreshCertificate(ctx context.Context) {
	id := *s.agent.identity.Load()
	if !s.renewIfDue(ctx, &id) {
		return
	}
	s.saveIdentity(&id)
	s.activate(&id)
}

// renewIfDue renews the certificate in id if it is due, and reports whether it did.
func (s *session) renewIfDue(ctx context.Context, id *Identity) bool {
	now := s.agent.options.Now()
	if now.Before(s.nextRenewal) {
		return false
	}
	renewed, err := s.renew(ctx, id)
	if err != nil {
		s.nextRenewal = now.Add(renewalBackoff)
		s.agent.options.Logger.Error("cannot renew the node's certificate; retrying",
			"in", renewalBackoff, "error", err)
	}
	return renewed
}

// renew replaces the certificate in id if it is past half its lifetime or the issuing CA has changed, and
// reports whether it did.
func (s *session) renew(ctx context.Context, id *Identity) (bool, error) {
	replaced := s.authority != nil && !bytes.Equal(s.authority, id.authority())
	if !s.agent.renewalDue(id) && !replaced {
		return false, nil
	}
	conn := s.conn
	if s.openedWith != id.CertificatePEM {
		// Dial again, because the session's connection uses a superseded certificate whose CA may no longer be
		// trusted.
		var err error
		if conn, err = s.agent.dial(s.control); err != nil {
			return false, err
		}
		defer conn.Close()
	}
	fresh, err := s.agent.renew(ctx, s.control, conn, id)
	if err != nil {
		return false, err
	}
	s.authority = nil // one renewal is enough, whichever CA issued it
	*id = *fresh
	return true, nil
}
