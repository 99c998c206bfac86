package cluster

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// Options configure this member.
type Options struct {
	// Name must be unique within its role: 1 to 63 characters from a-z A-Z 0-9 . _ -, starting with a letter
	// or digit.
	Name string
	Role Role
	// ClusterID identifies the cluster and must be 1 to 64 bytes long. Packets with a different ID are
	// dropped.
	ClusterID string
	// Bind is the UDP and TCP listen address. Port 0 selects a port that is free for both. It is ignored if
	// Transport is set.
	Bind string
	// ExtraBind, if valid, is a second IP address to listen on, with the same port. Packets are sent from Bind.
	ExtraBind netip.Addr
	// Advertise is the host or host:port that peers connect to. Missing parts default to Bind. If the host is
	// a name, gossip starts once it resolves.
	Advertise string
	// Keys are the 32-byte AES-256 gossip keys. The first is used for encryption; all are tried for
	// decryption.
	Keys [][]byte
	// Key is the private key of this member's certificate, ECDSA P-256 or Ed25519. It signs messages and metadata.
	Key crypto.Signer
	// Issuers are one or more Ed25519 public keys that verify vouchers. SetIssuers replaces them.
	Issuers [][]byte
	// Voucher is the control plane's proof that Key belongs to Name. Without one, peers reject this member
	// until SetVoucher is called. An expired voucher is accepted here.
	Voucher []byte
	// RememberFile is an optional file for storing peer addresses, so that the member can start without a
	// control node. It is replaced atomically with mode 0600, and its directory must exist.
	RememberFile string
	// Seeds are host:port addresses to join, in addition to those passed to SetSeeds.
	Seeds []string
	// JoinDelay is the maximum time the first join waits for SetSeeds, because newer gossip keys may arrive with
	// the seeds.
	JoinDelay time.Duration
	// ProbeMembers enables the direct probes behind [Cluster.Unreachable].
	ProbeMembers bool
	// Receive is called once for each published message, from a single goroutine. If Receive is slow, the oldest
	// queued messages are dropped. If it is nil, messages are only relayed.
	Receive func(Message)
	// State, if non-nil, returns the signed messages that peers should have, with their ages, most important
	// first. Full state exchanges carry up to MaxState bytes of these messages to recover from packet loss.
	// State is called concurrently and must return quickly.
	State func() iter.Seq2[string, time.Duration]
	// HandleTLS takes ownership of TLS connections to Bind's TCP port; Stop does not close them. It must not
	// block. If HandleTLS is nil, TLS connections are closed immediately.
	HandleTLS func(net.Conn)
	// Logger, if non-nil, receives membership changes.
	Logger *slog.Logger
	// RejoinInterval is the interval between attempts to join missing members, with 25% jitter. Zero means
	// 15 s. A member without peers initially retries faster.
	RejoinInterval time.Duration
	// Transport, if non-nil, replaces the UDP and TCP sockets in tests.
	Transport gossip.Transport
	// Timing overrides the default timing in tests.
	Timing gossip.Timing

	lookup func(context.Context, string) ([]netip.Addr, error) // test hook that resolves Advertise
}

const (
	defaultRejoinInterval = 15 * time.Second
	// goneRetention is how long departed members are retained, and maxGone is the maximum number retained.
	goneRetention = time.Hour
	maxGone       = 4096
	// leaveTimeout is the maximum time Stop spends notifying peers.
	leaveTimeout = 4 * time.Second
	// maxClusterID is the maximum cluster ID length in bytes. It is a quarter of memberlist's limit, because
	// every packet contains the ID.
	maxClusterID = 64
)

func (o Options) validate() error {
	if err := state.CheckName(o.Name); err != nil {
		return fmt.Errorf("option Name: %w", err)
	}
	if o.Role != RoleNode && o.Role != RoleControl {
		return errors.New("option Role: must be RoleNode or RoleControl")
	}
	if o.ClusterID == "" || len(o.ClusterID) > maxClusterID {
		return fmt.Errorf("option ClusterID: got %d bytes, want 1 to %d", len(o.ClusterID), maxClusterID)
	}
	if err := validateKeys(o.Keys); err != nil {
		return err
	}
	if err := o.validateIdentity(); err != nil {
		return err
	}
	for i, seed := range o.Seeds {
		if err := validateHostPort(seed); err != nil {
			return fmt.Errorf("option Seeds[%d]: %w", i, err)
		}
	}
	if o.RejoinInterval < 0 {
		return fmt.Errorf("option RejoinInterval: %s is negative", o.RejoinInterval)
	}
	if o.Transport != nil {
		return nil
	}
	return validateBind(o.Bind, o.Advertise)
}

func (o Options) validateIdentity() error {
	if o.Key == nil {
		return errors.New("option Key: required to sign messages")
	}
	if _, err := voucher.KeyOf(o.Key.Public()); err != nil {
		return fmt.Errorf("option Key: %w", err)
	}
	if err := validateIssuers(o.Issuers); err != nil {
		return fmt.Errorf("option Issuers: %w", err)
	}
	if len(o.Voucher) == 0 {
		return nil
	}
	if err := o.checkVoucher(o.Issuers, o.Voucher); err != nil {
		return fmt.Errorf("option Voucher: %w", err)
	}
	return nil
}
