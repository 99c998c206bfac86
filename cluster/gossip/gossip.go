// Package gossip wraps memberlist, and is the only package that imports it.
//
// It configures memberlist and adds safeguards: nonblocking callbacks, size limits, mandatory encryption,
// rate-limited logs and descriptive errors. Metadata and messages are opaque bytes. Package cluster
// interprets them, decides which members to join and when, and remembers departed members.
//
// Call [Start], then any other methods, then [Gossip.Leave] for a graceful stop, and finally
// [Gossip.Shutdown]. All methods are safe for concurrent use.
package gossip

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// MaxMetadata is the maximum size in bytes of sent and received metadata. memberlist panics if the local
// metadata is larger, but accepts any size from peers.
const MaxMetadata = memberlist.MetaMaxSize

// ErrForeignKey means that the member at an address uses a different gossip key.
var ErrForeignKey = errors.New("member uses a different gossip key")

// ErrForeignCluster means that the peer closed the connection immediately, which a member does when the cluster
// label does not match its own.
var ErrForeignCluster = errors.New("connection closed; the member may belong to another cluster")

// Options configure a member.
type Options struct {
	// Name is unique in the cluster.
	Name string
	// Label identifies the cluster. Packets with a different label are dropped.
	Label string
	// Keys are one or more 32-byte AES-256 keys. The first is used for encryption; all are tried for
	// decryption.
	Keys [][]byte
	// Bind is the UDP and TCP listen address. Port 0 selects a port that is free for both. It is ignored if
	// Transport is set.
	Bind netip.AddrPort
	// ExtraBind, if valid, is a second IP address to listen on, with the same port. Packets are sent from Bind.
	ExtraBind netip.Addr
	// Advertise is the address that peers connect to. Port 0 means the listen port. It is ignored if
	// Transport is set.
	Advertise netip.AddrPort
	// Transport, if non-nil, replaces the UDP and TCP sockets.
	Transport Transport
	Timing    Timing
	// Metadata, if non-nil, returns the initial metadata, given the advertised address.
	Metadata func(address netip.AddrPort) ([]byte, error)
	// Accept, if non-nil, rejects a member by returning an error. It runs under memberlist's lock, so it must
	// return quickly and must not call this package. It may retain the metadata.
	Accept func(name string, address netip.AddrPort, metadata []byte) error
	// Receive is called with peers' messages and Merge with their states. Both run on a single goroutine and may
	// retain the bytes. If a callback is slow, the oldest queued entries are dropped. If a callback is nil, its
	// entries are counted and dropped.
	Receive, Merge func([]byte)
	// HandleTLS takes ownership of TLS connections to the TCP port, and must return quickly. If HandleTLS is
	// nil, TLS connections are closed. It is ignored if Transport is set.
	HandleTLS func(net.Conn)
	// State, if non-nil, returns up to MaxState bytes to send in a full state exchange (push/pull). It is called
	// concurrently and must return quickly.
	State  func() []byte
	Logger *slog.Logger
}

// Peer is a member as reported by memberlist, possibly the local one.
type Peer struct {
	Name string
	// Address is host:port.
	Address  string
	Metadata []byte
	// Gone is set if the member left or died; memberlist does not distinguish the two.
	Gone bool
}

// Conflict describes two members with the same name.
type Conflict struct {
	Name string
	// Holder is the address of the member that holds the name, and Claimant is the address of the ignored
	// member.
	Holder, Claimant string
}

// Gossip is a running member.
type Gossip struct {
	options   Options
	delegate  *delegate
	transport Transport
	list      *memberlist.Memberlist
	ring      *memberlist.Keyring
	// keysMu is held while the keys change.
	keysMu  sync.Mutex
	address netip.AddrPort
	log     *logWriter
	// stop closes the socket transport's open streams.
	stop context.CancelFunc
	// announcing is a cancelable lock that serializes announce, because UpdateNode reads the local entry
	// without memberlist's lock.
	announcing chan struct{}
	interval   time.Duration
	// joins tracks the joins started by Leave. Shutdown waits for them.
	joins sync.WaitGroup
	// stopDelivery stops the inbox delivery goroutine, which the delivering WaitGroup tracks.
	stopDelivery context.CancelFunc
	delivering   sync.WaitGroup
}

// Start starts a member, which has no peers until Join. On error, nothing is left open.
func Start(options Options) (*Gossip, error) {
	ring, err := keyring(options.Keys)
	if err != nil {
		return nil, err
	}
	g := &Gossip{
		options: options, delegate: newDelegate(options), log: newLogWriter(options.Logger), announcing: make(chan struct{}, 1),
	}
	g.ring = ring
	config := g.config(ring)
	g.interval = config.GossipInterval
	if g.transport, g.stop, err = openTransport(options, config.Logger); err != nil {
		return nil, err
	}
	config.Transport = g.transport
	if err := g.initMetadata(config); err != nil {
		return nil, errors.Join(err, g.closeTransport())
	}
	if g.list, err = memberlist.Create(config); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot start gossip as %s: %w", options.Name, err), g.closeTransport())
	}
	ctx, stopDelivery := context.WithCancel(context.Background())
	g.stopDelivery = stopDelivery
	g.delivering.Go(func() { g.delegate.inbox.deliver(ctx, options.Receive, options.Merge) })
	return g, nil
}

// initMetadata determines the advertised address and the initial metadata.
func (g *Gossip) initMetadata(config *memberlist.Config) (err error) {
	if g.address, err = advertise(config, g.transport, g.options); err != nil {
		return err
	}
	if g.options.Metadata == nil {
		g.delegate.metadata.Store([]byte(nil))
		return nil
	}
	metadata, err := g.options.Metadata(g.address)
	if err != nil {
		return err
	}
	if len(metadata) > MaxMetadata {
		return fmt.Errorf("metadata too large: %d bytes (limit %d)", len(metadata), MaxMetadata)
	}
	g.delegate.metadata.Store(metadata)
	return nil
}

// closeTransport closes the sockets after a failed Start.
func (g *Gossip) closeTransport() error {
	g.log.close()
	g.stop()
	return g.transport.Shutdown()
}

// keyring validates and copies the keys, because memberlist retains the slices.
func keyring(keys [][]byte) (*memberlist.Keyring, error) {
	if len(keys) == 0 {
		return nil, errors.New("no gossip key: encryption is mandatory")
	}
	copies := make([][]byte, len(keys))
	for i, key := range keys {
		if len(key) != 32 {
			return nil, fmt.Errorf("gossip key %d has %d bytes, want 32", i+1, len(key))
		}
		copies[i] = slices.Clone(key)
	}
	ring, err := memberlist.NewKeyring(copies, copies[0])
	if err != nil {
		return nil, fmt.Errorf("cannot create gossip keyring: %w", err)
	}
	return ring, nil
}

// SetKeys replaces the gossip keys; see Options.Keys. It adds the new keys, makes keys[0] the encryption key,
// and then removes the old keys.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if _, err := keyring(keys); err != nil {
		return err
	}
	g.keysMu.Lock()
	defer g.keysMu.Unlock()
	for _, key := range keys {
		if err := g.ring.AddKey(slices.Clone(key)); err != nil {
			return fmt.Errorf("cannot add gossip key: %w", err)
		}
	}
	if err := g.ring.UseKey(keys[0]); err != nil {
		return fmt.Errorf("cannot use new gossip key: %w", err)
	}
	for _, old := range g.ring.GetKeys() {
		if slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			continue
		}
		if err := g.ring.RemoveKey(old); err != nil {
			return fmt.Errorf("cannot remove old gossip key: %w", err)
		}
	}
	return nil
}

// config returns the memberlist configuration, based on its LAN defaults.
func (g *Gossip) config(ring *memberlist.Keyring) *memberlist.Config {
	c := memberlist.DefaultLANConfig()
	g.options.Timing.apply(c)
	c.Name = g.options.Name
	c.Label = g.options.Label
	c.Keyring = ring
	c.Logger = log.New(g.log, "", 0)
	c.Delegate, c.Events, c.Conflict, c.Alive = g.delegate, g.delegate, g.delegate, g.delegate
	// Respond only to senders that include their node name.
	c.RequireNodeNames = true
	// LZW compression allocates tens of kilobytes for each packet of a few hundred bytes.
	c.EnableCompression = false
	return c
}

// Address returns the advertised host:port.
func (g *Gossip) Address() string { return g.address.String() }

// AddrPort returns Address as a netip.AddrPort.
func (g *Gossip) AddrPort() netip.AddrPort { return g.address }

// Peers returns all live members, plus those that departed since the last call. Only one goroutine may call
// it.
func (g *Gossip) Peers() []Peer {
	records := g.delegate.records()
	peers := make([]Peer, 0, len(records))
	for _, r := range records {
		if r.gone {
			g.delegate.forget(r)
		}
		peers = append(peers, Peer{Name: r.name, Address: r.address, Metadata: r.metadata, Gone: r.gone})
	}
	return peers
}

// Alone reports whether there are no other members.
func (g *Gossip) Alone() bool { return g.list.NumMembers() <= 1 }

// Changed signals that a member joined, left, died or changed its metadata. Signals are coalesced. memberlist
// does not report suspicions.
func (g *Gossip) Changed() <-chan struct{} { return g.delegate.changed }

// Conflicts delivers name conflicts, repeatedly while they last. Unread conflicts are dropped.
func (g *Gossip) Conflicts() <-chan Conflict { return g.delegate.conflicts }

// Dropped returns the counts of lost messages and states.
func (g *Gossip) Dropped() Drops {
	drops := g.delegate.inbox.dropped()
	drops.Evicted = g.delegate.outbox.dropped()
	if sockets, ok := g.transport.(*socketTransport); ok {
		drops.Connections = sockets.mux.refused.Load()
	}
	return drops
}

// Broadcast queues a message of at most MaxMessage bytes without blocking. It is not sent to every member
// directly, so receivers must Relay each new message.
func (g *Gossip) Broadcast(message []byte) error {
	return g.delegate.outbox.broadcast(message, g.delegate.memberCount())
}

// Relay queues a message from another member.
func (g *Gossip) Relay(message []byte) error {
	return g.delegate.outbox.relay(message, g.delegate.memberCount())
}

const (
	// announceTimeout is long enough to send new metadata in a cluster of any size. The metadata is queued up to
	// announceTries times, because memberlist's queue can drop one of several messages of equal length, as when
	// all members apply a revision (hashicorp/memberlist#322). If every attempt is lost, the next full state
	// exchange delivers the metadata.
	announceTimeout = time.Second
	announceTries   = 2
)

// Announce replaces this member's metadata and broadcasts it. It blocks until the metadata is sent, usually
// under a second, which rate limits the caller. It checks ctx once per second, and rejects metadata larger
// than MaxMetadata.
func (g *Gossip) Announce(ctx context.Context, metadata []byte) error {
	return g.announce(ctx, metadata, announceTimeout, announceTries)
}

func (g *Gossip) announce(ctx context.Context, metadata []byte, wait time.Duration, tries int) error {
	if len(metadata) > MaxMetadata {
		return fmt.Errorf("metadata too large: %d bytes (limit %d)", len(metadata), MaxMetadata)
	}
	select {
	case g.announcing <- struct{}{}:
		defer func() { <-g.announcing }()
	case <-ctx.Done():
		return fmt.Errorf("cannot announce metadata: %w", context.Cause(ctx))
	}
	g.delegate.metadata.Store(slices.Clone(metadata))
	for range tries {
		// UpdateNode fails only on timeout.
		if g.list.UpdateNode(wait) == nil || ctx.Err() != nil {
			break
		}
	}
	return nil
}
