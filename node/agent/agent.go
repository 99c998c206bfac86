// Package agent connects a node to the control plane. It enrolls the node, keeps a stream open to one control
// node, prepares and activates the bundles it receives, and reports the node's status. It stores the last
// known good bundle on disk, so the node can serve before it reaches a control node, and falls back to the
// previous bundle if the current one crashes the process repeatedly.
//
// The package neither forwards requests nor gossips; it only passes on gossip keys and seeds.
//
// Call [LoadIdentity] or [Enroll], then [New], [Agent.Boot] and [Agent.Run]. Call [Agent.Stopping] as soon as
// shutdown is requested. If the identity is corrupt, use [DegradedIdentity] and [Agent.RunDegraded] instead.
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

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent/docker"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// Options configure an Agent.
type Options struct {
	// Node is required. Only the agent may change it.
	Node *node.Node
	// Identity holds the node's credentials. It is required.
	Identity *Identity
	// Controls lists at least one control node address. The agent also uses addresses learned over the
	// stream.
	Controls []string
	// GossipControls optionally returns control node addresses learned through gossip, so that the agent
	// finds a control node that has moved. They are only hints; the TLS handshake verifies the peer.
	GossipControls func() []string
	// ControlAlive optionally reports whether gossip sees a running control node.
	ControlAlive func() bool
	// DataDir holds the identity and the bundles. Required.
	DataDir string
	// Sites is the node's site store. If nil, no sites are fetched.
	Sites *sitestore.Store
	// Version is reported to the control node.
	Version string
	// BootID is the ID of the process being replaced; see [Agent.Replace]. If empty, a new ID is generated.
	BootID string
	// Gossip optionally returns the node's gossip address for status reports.
	Gossip func() string
	// Unreachable optionally returns, for status reports, the gossip addresses that do not respond.
	Unreachable func() []string
	// ConfigFile optionally returns, for status reports, why this process's config file is not applied, or else
	// how it differs from the active config.
	ConfigFile func() (problem, notice string)
	// OnIdentity, if non-nil, is called when a stream opens and when a new voucher or new gossip or release keys
	// arrive. It returns an error if it could not apply the keys.
	OnIdentity func(*Identity) error
	// OnCopied, if non-nil, is called with true when another process is found to use the node's identity, and
	// with false when a control node accepts this process again.
	OnCopied func(copied bool)
	// Offered, if non-nil and not full, gets a value when a control node begins to send a bundle.
	Offered chan<- struct{}
	// Peers optionally returns the cluster members that serve a release. The agent fetches releases from them
	// while no control node is reachable, or while its control node does not deliver them.
	Peers func() []Peer
	// Ephemeral asks the control node to unregister the node as soon as it disconnects.
	Ephemeral bool
	// PublicAddresses are the node's IP addresses for DNS records. If nil, the control node uses the node's
	// listen address or the source address of its stream.
	PublicAddresses []string
	// AdminPort is the port of the node's admin address, which teams must not use as a backend.
	AdminPort uint32
	// Docker optionally supplies the containers to report. If it is set, the agent rejects bundles that use the
	// Docker socket.
	Docker *docker.Watcher
	// Token is an optional join token, used to enroll again after an ephemeral node was unregistered, or
	// after a control node lost its data and created a new cluster.
	Token string
	// OwnToken is set if Controls is a control node in this process. It returns a join token for a
	// node that this control node does not accept, or the reason why the node must not enroll.
	// keyHash is the SHA-256 hash of the node's public key, or nil for a [DegradedIdentity], which
	// Run then replaces.
	OwnToken func(ctx context.Context, keyHash []byte) (string, error)
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock for certificate renewal and release trial periods. If nil, time.Now is used.
	Now func() time.Time
}

// Agent connects a node to the control plane. A single goroutine calls Boot, then Run or RunDegraded. Other
// goroutines may call only Stopping, Control, Controls, Served, MayFetch, PeerIdentity, PeerFetches,
// RefusedOffer, ReportStatus and StaleEndpoints.
type Agent struct {
	options   Options
	identity  atomic.Pointer[Identity]
	bootID    string
	pause     reconnectDelay
	served    atomic.Pointer[servedBundle]
	peers     peerCounts
	sites     siteKeeper
	connected atomic.Bool            // whether disconnectedSince is zero
	control   atomic.Pointer[string] // address of the connected control node, or nil
	statusDue chan struct{}          // see ReportStatus
	refused   atomic.Bool            // see RefusedOffer

	// mu is held while the node is modified: for each stream event, and while a peer's bundle is activated.
	// It guards the fields below except loggedErrors, which is owned by Run's goroutine.
	mu   sync.Mutex
	disk diskState
	// disconnectedSince is when the last stream was lost, or zero while connected.
	disconnectedSince time.Time
	// session is the open stream, or nil.
	session *session
	// foreignAt holds the last time at which each control address belonged to another cluster.
	foreignAt map[string]time.Time
	// sourcePeer is the peer that supplied the active release, if any.
	sourcePeer string

	appliedBundle *bundle.Bundle // the active bundle, or nil
	bootPending   bool           // the bundle on disk could not be served yet
	refusals      []*fleetv1.Refusal
	loggedErrors  map[string]string // last logged error, by control node address
	// gossipKeysDigest identifies the gossip keys in use, if any. It is reported only once the keys are on
	// disk.
	gossipKeysDigest []byte
	// releaseKeysUnused is set if gossip rejected the trusted release keys.
	releaseKeysUnused bool
	issued            issuedState
	answers           answerStore // used only by keepAnswers after Boot
	endpoints         endpointState
	// identityUnsaved is set while the identity on disk is stale.
	identityUnsaved bool
	// revoked is set if the control node stopped accepting the node's identity while it was connected.
	revoked bool
	// certificateRejected is set if the certificate must be renewed before the next connection.
	certificateRejected bool
	// foreign is set while the node serves a bundle from its previous cluster.
	foreign bool
	// started is the process start time; see copied.go.
	started time.Time
	// copied is set if another process uses the node's identity.
	copied bool
	// renewed is when this process last renewed the certificate, or zero.
	renewed time.Time
	// replaced is set once another process has taken over; see Replace.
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
		o.Logger.Warn("cannot save the release key; it is required to serve from disk if the identity file is corrupt",
			"error", err)
	}
	boot := make([]byte, 8)
	rand.Read(boot)
	a := &Agent{options: o, bootID: cmp.Or(o.BootID, hex.EncodeToString(boot)), loggedErrors: map[string]string{}}
	a.sites.store, a.sites.collect = o.Sites, make(chan struct{}, 1)
	a.statusDue = make(chan struct{}, 1)
	a.foreignAt = map[string]time.Time{}
	a.issued.version = &fleetv1.IssuedVersion{}
	a.endpoints.lists, a.endpoints.version = map[string]*endpointlist.List{}, &fleetv1.EndpointVersion{}
	a.endpoints.file.path = filepath.Join(o.DataDir, endpointFileName)
	a.disk = diskState{directory: directory, stage: directory.Stage, trial: openTrial(directory, o.Now, o.Logger)}
	if mark := a.disk.trial.mark; mark != nil {
		a.disk.epoch = mark.Release.GetEpoch() // a trial mark implies that the release was served
	}
	a.identity.Store(o.Identity)
	a.checkKeysFile()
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

// controlDisconnected records the loss of the stream. The caller holds mu.
func (a *Agent) controlDisconnected() {
	if a.disconnectedSince.IsZero() {
		a.disconnectedSince = a.options.Now()
		a.connected.Store(false)
		a.control.Store(nil)
	}
}

// Control returns the address of the connected control node, or "". It is safe for concurrent use.
func (a *Agent) Control() string {
	if address := a.control.Load(); address != nil {
		return *address
	}
	return ""
}

// Controls returns the addresses of all known control nodes. It is safe for concurrent use.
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

// ReportStatus sends a status report ahead of the next periodic report. It does not block.
func (a *Agent) ReportStatus() {
	select {
	case a.statusDue <- struct{}{}:
	default:
	}
}

// Stopping records that shutdown was requested, so that the exit does not count as a crash of the active
// release. Call it before the node drains. Canceling Run's context has the same effect, but later.
func (a *Agent) Stopping() { a.disk.trial.pause() }

// reportRefusals stores the reasons for rejecting a release, for use in status reports, and logs any new
// reasons.
func (a *Agent) reportRefusals(release *fleetv1.Release, what string, refusals []*fleetv1.Refusal) {
	for i, r := range refusals {
		if i >= len(a.refusals) || a.refusals[i].GetReason() != r.GetReason() {
			a.options.Logger.Error(what, "revision", release.GetRevision(), "field", r.GetField(), "reason", r.GetReason())
		}
	}
	a.refusals = refusals
}

// Run keeps a stream open to a control node until ctx is done. It then announces that the node is leaving and
// waits for its goroutines to exit.
func (a *Agent) Run(ctx context.Context) {
	var watching sync.WaitGroup
	watching.Go(func() { a.disk.trial.watch(ctx) })
	watching.Go(func() { a.keepAnswers(ctx.Done()) })
	if a.options.Peers != nil {
		watching.Go(func() { a.followPeers(ctx) })
	}
	if a.options.Sites != nil {
		watching.Go(func() { a.collectSites(ctx) })
		watching.Go(func() { a.repairSites(ctx) })
	}
	defer watching.Wait()
	defer func() {
		_ = a.locked(func() error { a.saveIssued(true); a.saveEndpoints(true); return nil }) // a successor has saved its own copy
	}()
	var round controlRound
	for ctx.Err() == nil {
		known := a.Controls()
		to, err := round.connect(ctx, a.logConnectionError, known)
		a.pause.shortest = 0
		if round.several {
			a.pause.shortest = alternativePause
		}
		if err == nil {
			err = a.runSession(ctx, to)
			to.Close()
		}
		if ctx.Err() != nil || a.isReplaced() {
			return
		}
		if to != nil {
			if err = a.enrollIfLost(ctx, &round, known, to, err); err == nil {
				continue
			}
		}
		var moved *redirected
		switch {
		case to == nil: // already logged
		case errors.As(err, &moved):
			a.options.Logger.Info("control node is stopping; connecting to another control node", "control", to.Address)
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
		a.saveEndpoints(false)
		a.endCanariesIfDisconnected()
		a.mu.Unlock()
		a.suspendIfIsolated()
		if a.pause.wait(ctx) != nil {
			return
		}
	}
}

// logConnectionError logs an error unless it repeats the previous one for that address.
func (a *Agent) logConnectionError(address string, err error) {
	if _, until := a.identity.Load().Lifetime(); !until.IsZero() && a.options.Now().After(until) {
		err = fmt.Errorf("%w; the node's certificate expired on %s and will be renewed when a control node accepts it",
			err, until.Format(time.DateOnly))
	}
	if a.loggedErrors[address] != err.Error() {
		a.loggedErrors[address] = err.Error()
		a.options.Logger.Warn("no connection to control node; still serving and retrying", "control", address, "error", err)
	}
}

// maxMessageBytes is the maximum size of a received message. Resources are never split, and a single pool can
// fill a bundle.
const maxMessageBytes = bundle.MaxBytes + 1<<20

// streamWindow is the fixed flow control window. It covers several bundle parts, so that a distant control
// node need not wait after each one. With a dynamic window, gRPC would send a ping for nearly every message.
const streamWindow = 4 << 20

// unregisterDelay is the time a control node may need to unregister a disconnected ephemeral node. A rejection
// within this time after reconnecting is not a revocation.
const unregisterDelay = 5 * time.Second

// runSession opens a stream and serves it until it fails or ctx is done.
func (a *Agent) runSession(ctx context.Context, to *established) error {
	if a.identity.Load().isDegraded() {
		return errNoIdentity
	}
	conn, err := a.dial(to)
	if err != nil {
		return err
	}
	defer func() { conn.Close() }()
	if a.expired() {
		if err := a.renewExpired(ctx, to, conn); err != nil {
			return err
		}
		conn.Close()
		if conn, err = a.dial(to); err != nil {
			return err
		}
	}
	// The stream briefly outlives ctx in order to send Leaving.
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
	// Trust the control node's verdict on certificate expiry, since its clock may be ahead of ours.
	a.certificateRejected = status.Code(err) == codes.Unauthenticated
	to.welcomed = !c.welcomed.IsZero()
	to.unregistered = status.Code(err) == codes.PermissionDenied
	a.revoked = a.revoked || to.unregistered && to.welcomed && a.options.Now().Sub(c.welcomed) > unregisterDelay
	if status.Code(err) == codes.AlreadyExists {
		a.identityInUse()
	}
	return plainError(err)
}

// dial connects to a control node using the node's current identity.
func (a *Agent) dial(to *established) (*grpc.ClientConn, error) {
	conn, err := grpc.NewClient("passthrough:///"+to.Address,
		grpc.WithContextDialer(to.Dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: grpcbackoff.DefaultConfig, MinConnectTimeout: handshakeTimeout}),
		grpc.WithTransportCredentials(a.controlCredentials(to)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true,
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)),
		grpc.WithStaticStreamWindowSize(streamWindow),
		grpc.WithStaticConnWindowSize(streamWindow),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("--control: invalid address %q: %w", to.Address, err)
	}
	return conn, nil
}

// plainError strips gRPC prefixes such as `connection error: desc = "transport: Error while dialing: …"`,
// leaving the underlying network error.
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
		text = "the server is not a control node: use the control node's --listen address, port 7400 by default"
	}
	return errors.New(strings.TrimPrefix(strings.TrimPrefix(text, "transport: "), "Error while dialing: "))
}

// compile prepares a generation from a bundle. On failure, it returns the reasons for rejecting the bundle.
func (a *Agent) compile(
	release *fleetv1.Release, b *bundle.Bundle,
	prepare func(*fleetv1.Release, *bundle.Bundle) (*node.Generation, error),
) (*node.Generation, []*fleetv1.Refusal) {
	if d := a.options.Docker; d != nil {
		if err := d.CheckBundle(b); err != nil {
			return nil, refusal("--docker", err)
		}
	}
	generation, err := prepare(release, b)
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

// maxTextBytes is the maximum length of a string sent to the control node.
const maxTextBytes = 1 << 10

// sanitize makes text safe for a protobuf string field. The text may quote untrusted input, and invalid UTF-8
// would abort the stream.
func sanitize(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "\uFFFD")
}
