// Package agent connects a node to control. It enrols the node, keeps a stream to one control open, receives bundles, lets the node prepare and
// serve them, and reports the node's status. It stores the last known good bundle on disk, so that the node serves before it has reached a
// control. If a bundle crashes the process repeatedly, the agent returns to the previous one.
//
// The package does not forward requests and does not gossip. It passes on what control sends for gossip.
//
// Order of calls: [LoadIdentity] or [Enroll], [New], [Agent.Boot], [Agent.Run]. Call [Agent.Stopping] as soon as the process is asked to stop.
// If the identity is damaged: [DegradedIdentity], [New], [Agent.Boot], [Agent.RunDegraded].
package agent

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/node"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Options configure an Agent.
type Options struct {
	// Node is driven by the agent alone. Required.
	Node *node.Node
	// Identity of the node. Required.
	Identity *Identity
	// Controls are the configured addresses, at least one. The node also uses those that control sends.
	Controls []string
	// GossipControls returns the addresses of controls that gossip knows: a control that has moved announces the new one there. They are
	// only hints, since a control proves by its certificate that it is one. Nil: none.
	GossipControls func() []string
	// DataDir holds the identity and the bundles. Required.
	DataDir string
	// Version is reported to control.
	Version string
	// BootID is the id of the process that this one replaces, see [Agent.Replace]. Empty: the agent generates one.
	BootID string
	// Gossip returns the node's gossip address for Status. Nil: none.
	Gossip func() string
	// OnIdentity is called when a stream begins, and when control sends a new voucher or new keys. An error means that the keys are
	// not in use. Nil: not called.
	OnIdentity func(*Identity) error
	// OnCopied is called when another process turns out to use the node's identity (true), and when control accepts this one after all
	// (false). Nil: not called.
	OnCopied func(copied bool)
	// Peers returns the members of the cluster that serve a release. The agent fetches releases from them while it has no control. Nil:
	// never.
	Peers func() []Peer
	// Ephemeral makes control end the node's registration as soon as the node disconnects.
	Ephemeral bool
	// PublicAddresses are the IP addresses at which clients reach the node, for DNS records. Nil: control uses the one that the node listens on
	// or connects from.
	PublicAddresses []string
	// Token is the join token for enrolling again: in the new cluster of a control that has lost its data, or after the
	// registration of an ephemeral node has ended. Empty: never.
	Token string
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock for certificate renewal and trials; nil: time.Now.
	Now func() time.Time
}

// Agent connects a node to control. One goroutine calls Boot, and then Run or RunDegraded. Only Stopping, Control, Controls, Served,
// BundleForPeers, PeerIdentity and PeerFetches are safe to call from others.
type Agent struct {
	options   Options
	identity  atomic.Pointer[Identity]
	bootID    string
	pause     backoff
	served    atomic.Pointer[servedBundle]
	peers     peerCounts
	connected atomic.Bool            // whether disconnectedSince is zero
	control   atomic.Pointer[string] // address of the connected control, or nil

	// mu is held while the node is changed: for each event of control's stream, and while a peer's bundle is activated. It guards the
	// fields below, except loggedErrors, which belongs to Run's goroutine.
	mu   sync.Mutex
	disk diskState
	// disconnectedSince is when the last control was lost; zero while one is connected.
	disconnectedSince time.Time
	// sourcePeer is the peer that the served release came from; empty if it came from control or from disk.
	sourcePeer string

	appliedBundle *bundle.Bundle // what the node serves; nil: nothing
	bootPending   bool           // the bundle on disk could not be served yet
	refusals      []*fleetv1.Refusal
	loggedErrors  map[string]string // the last logged error for each control, by address
	// gossipKeysDigest identifies the gossip keys in use; nil if there are none. It is reported only when the keys are on disk as well.
	gossipKeysDigest []byte
	// releaseKeysUnused means that gossip could not use the trusted release keys.
	releaseKeysUnused bool
	issued            issuedState
	// identityUnsaved means that the identity on disk is outdated.
	identityUnsaved bool
	// unregistered means that control no longer accepts the node's identity, and revoked that this happened while the node was connected.
	unregistered, revoked bool
	// certificateRejected means that a control rejected the node's certificate, so it has to be renewed first.
	certificateRejected bool
	// foreign means that the node serves a bundle of a cluster that it has left.
	foreign bool
	// started is when this process began, see copied.go.
	started time.Time
	// copied means that another process uses the node's identity.
	copied bool
	// renewed is when the certificate was last renewed; zero: not since the start.
	renewed time.Time
	// replaced means that another process continues as this node: see Replace.
	replaced bool
}

// New opens the node's bundle directory. No other Agent may use the directory.
func New(o Options) (*Agent, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	directory, err := bundle.OpenDirectory(filepath.Join(o.DataDir, bundlesDir))
	if err != nil {
		return nil, err
	}
	if err := saveReleaseKey(o.DataDir, releaseKeyFile, o.Identity.ReleaseKey); err != nil {
		o.Logger.Warn("cannot save the release key; if the identity is damaged later, this node cannot serve the bundle on its disk", "error", err)
	}
	boot := make([]byte, 8)
	rand.Read(boot)
	a := &Agent{options: o, bootID: cmp.Or(o.BootID, hex.EncodeToString(boot)), loggedErrors: map[string]string{}}
	a.issued.version = &fleetv1.IssuedVersion{}
	a.disk = diskState{directory: directory, stage: directory.Stage, trial: openTrial(directory, o.Now, o.Logger)}
	if mark := a.disk.trial.mark; mark != nil {
		a.disk.epoch = mark.Release.GetEpoch() // it was served, or it would have no mark
	}
	a.identity.Store(o.Identity)
	a.warnOfReleaseKeys()
	a.disconnectedSince, a.started = o.Now(), o.Now()
	return a, nil
}

// locked calls act with mu held. After Replace it returns errReplaced instead.
func (a *Agent) locked(act func() error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.replaced {
		return errReplaced
	}
	return act()
}

// controlDisconnected records the loss of control. The caller holds mu.
func (a *Agent) controlDisconnected() {
	if a.disconnectedSince.IsZero() {
		a.disconnectedSince = a.options.Now()
		a.connected.Store(false)
		a.control.Store(nil)
	}
}

// Control returns the address of the connected control, or "". It is safe for concurrent use.
func (a *Agent) Control() string {
	if address := a.control.Load(); address != nil {
		return *address
	}
	return ""
}

// Controls returns the addresses of all known controls. It is safe for concurrent use.
func (a *Agent) Controls() []string {
	all := slices.Concat(a.options.Controls, a.identity.Load().Controls, a.gossipControls())
	slices.Sort(all)
	return slices.Compact(all)
}

func (a *Agent) gossipControls() []string {
	if a.options.GossipControls == nil {
		return nil
	}
	return validAddresses(a.options.GossipControls())
}

// Stopping records that the process was asked to stop. From now on, its end does not count as a crash of the served release. Call it
// before the node drains; the end of Run's context has the same effect later.
func (a *Agent) Stopping() { a.disk.trial.pause() }

// reportRefusals keeps refusals for Status, and logs the new ones.
func (a *Agent) reportRefusals(release *fleetv1.Release, what string, refusals []*fleetv1.Refusal) {
	for i, r := range refusals {
		if i >= len(a.refusals) || a.refusals[i].GetReason() != r.GetReason() {
			a.options.Logger.Error(what, "revision", release.GetRevision(), "field", r.GetField(), "reason", r.GetReason())
		}
	}
	a.refusals = refusals
}

// Run keeps a stream to a control open until ctx ends. Then it announces that the node leaves, and returns when all its goroutines have
// ended.
func (a *Agent) Run(ctx context.Context) {
	var watching sync.WaitGroup
	watching.Go(func() { a.disk.trial.watch(ctx) })
	if a.options.Peers != nil {
		watching.Go(func() { a.followPeers(ctx) })
	}
	defer watching.Wait()
	defer func() {
		_ = a.locked(func() error { a.saveIssued(true); return nil }) // a new process has saved its own
	}()
	var round controlRound
	for ctx.Err() == nil {
		to, err := round.connect(ctx, a.logConnectionError, a.options.Controls, a.identity.Load().Controls, a.gossipControls())
		a.pause.shortest = 0
		if round.several {
			a.pause.shortest = alternativePause
		}
		if err == nil {
			if err = a.runSession(ctx, to); err != nil && to.foreign.Load() {
				err = errForeignControl
			}
			to.Close()
		}
		if ctx.Err() != nil || a.isReplaced() {
			return
		}
		if a.options.Ephemeral && a.options.Token != "" && to != nil && a.unregistered && !a.revoked {
			if err = a.enrollAgain(ctx, to); err == nil {
				continue
			}
		}
		if errors.Is(err, errForeignControl) && a.options.Token != "" {
			if err = a.joinCluster(ctx, to, err); err == nil {
				continue
			}
		}
		var moved *redirected
		switch {
		case to == nil: // the reasons are logged
		case errors.As(err, &moved):
			a.options.Logger.Info("control is stopping; connecting to another one", "control", to.Address)
			if round.several && moved.spread != nil {
				a.pause.overrideNext(moved.spread.AsDuration())
			}
		default:
			a.logConnectionError(to.Address, err)
		}
		a.mu.Lock()
		if a.bootPending && a.appliedBundle == nil {
			a.boot()
		}
		a.retrySave()
		a.saveIssued(false)
		a.mu.Unlock()
		if a.pause.wait(ctx) != nil {
			return
		}
	}
}

// logConnectionError logs an error once, not at each attempt.
func (a *Agent) logConnectionError(address string, err error) {
	if _, until := a.identity.Load().Lifetime(); a.options.Now().After(until) {
		err = fmt.Errorf("%w; the node's certificate expired on %s, and will be renewed when a control accepts it", err, until.Format(time.DateOnly))
	}
	if a.loggedErrors[address] != err.Error() {
		a.loggedErrors[address] = err.Error()
		a.options.Logger.Warn("no connection to control; still serving, and retrying", "control", address, "error", err)
	}
}

// maxMessageBytes limits one message from control. A resource is never split, and a single pool can fill a bundle.
const maxMessageBytes = bundle.MaxBytes + 1<<20

// streamWindow is the fixed flow-control window: several parts of a bundle, so that a distant control need not wait after each part. With
// a dynamic window, gRPC would send a ping for nearly every message.
const streamWindow = 4 << 20

// forgetDelay is how long control may take to end the registration of an ephemeral node that disconnected. If control rejects
// the node within this time after a reconnect, the node was not revoked.
const forgetDelay = 5 * time.Second

// runSession opens one stream and serves it until it fails or ctx ends.
func (a *Agent) runSession(ctx context.Context, to *established) error {
	a.unregistered = false
	conn, err := a.dial(to)
	if err != nil {
		return err
	}
	defer func() { conn.Close() }()
	if a.expired() {
		if err := a.renewExpired(ctx, conn); err != nil {
			return err
		}
		conn.Close()
		if conn, err = a.dial(to); err != nil {
			return err
		}
	}
	// The stream outlives ctx by a moment, to send Leaving.
	streamCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	opened := context.AfterFunc(ctx, cancel)
	stream, err := fleetv1.NewFleetClient(conn).Connect(streamCtx)
	if err != nil {
		return plainError(err)
	}
	if !opened() {
		return context.Cause(ctx)
	}
	c := newSession(a, to, conn, stream, cancel)
	defer c.close()
	err = c.run(ctx)
	// Control decides whether the certificate has expired: its clock may be ahead of the node's.
	a.certificateRejected = status.Code(err) == codes.Unauthenticated
	a.unregistered = status.Code(err) == codes.PermissionDenied
	a.revoked = a.revoked || a.unregistered && !c.welcomed.IsZero() && a.options.Now().Sub(c.welcomed) > forgetDelay
	if status.Code(err) == codes.AlreadyExists {
		a.identityInUse()
	}
	return plainError(err)
}

// dial connects with the current identity.
func (a *Agent) dial(to *established) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+to.Address,
		grpc.WithContextDialer(to.Dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: grpcbackoff.DefaultConfig, MinConnectTimeout: handshakeTimeout}),
		grpc.WithTransportCredentials(a.controlCredentials(to)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)),
		grpc.WithStaticStreamWindowSize(streamWindow),
		grpc.WithStaticConnWindowSize(streamWindow),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("--control: %q is not an address: %w", to.Address, err)
	}
	return conn, nil
}

// plainError strips the gRPC prefix from an error, such as `connection error: desc = "transport: Error while dialing: …"`. The network's
// own error remains.
func plainError(err error) error {
	s, ok := status.FromError(err)
	if !ok || err == nil {
		return err
	}
	text := s.Message()
	if quoted, ok := strings.CutPrefix(text, "connection error: desc = "); ok {
		if inner, err := strconv.Unquote(quoted); err == nil {
			text = inner
		}
	}
	if strings.Contains(text, "first record does not look like a TLS handshake") {
		text = "the server there is not a control: use the address of control's --listen, port 7400 by default"
	}
	return errors.New(strings.TrimPrefix(strings.TrimPrefix(text, "transport: "), "Error while dialing: "))
}

// compile prepares a bundle for the node. The refusals are nil on success.
func (a *Agent) compile(release *fleetv1.Release, b *bundle.Bundle) (*node.Generation, []*fleetv1.Refusal) {
	generation, err := a.options.Node.Prepare(release, b)
	if err == nil {
		return generation, nil
	}
	var refused node.Refusals
	if !errors.As(err, &refused) || len(refused) == 0 {
		return nil, refusal("", err)
	}
	out := make([]*fleetv1.Refusal, 0, len(refused))
	for _, r := range refused {
		out = append(out, &fleetv1.Refusal{Field: sanitize(r.Field), Reason: sanitize(r.Reason)})
	}
	return nil, out
}

func refusal(field string, err error) []*fleetv1.Refusal {
	return []*fleetv1.Refusal{{Field: field, Reason: sanitize(err.Error())}}
}

// maxTextBytes limits a text that is sent to control.
const maxTextBytes = 1 << 10

// sanitize makes a text valid for a protobuf message. It may quote foreign input, and a string that is not UTF-8 would end the stream.
func sanitize(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "\uFFFD")
}
