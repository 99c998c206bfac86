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
	// Name is unique among the members with the same role: 1 to 63 of a-z A-Z 0-9 . _ -, starting with a letter or digit.
	Name string
	Role Role
	// ClusterID identifies the cluster, 1 to 64 bytes. Packets with another id are dropped.
	ClusterID string
	// Bind is the host:port to listen on, UDP and TCP. Port 0 selects one that is free for both. Ignored with a Transport.
	Bind string
	// Advertise is the host or host:port that others connect to. Without a port it has Bind's; "": Bind. The member joins as soon
	// as a name can be looked up.
	Advertise string
	// Keys are AES-256 keys of 32 bytes from control. The first one encrypts, and all decrypt.
	Keys [][]byte
	// Key is the private key of this member's certificate, ECDSA P-256 or Ed25519. It signs messages and metadata.
	Key crypto.Signer
	// Issuers are the Ed25519 public keys that verify vouchers, at least one. SetIssuers replaces them.
	Issuers [][]byte
	// Voucher is control's proof that Key belongs to Name. Without one, other members reject and do not list this member until
	// SetVoucher. An expired voucher is no error here.
	Voucher []byte
	// RememberFile stores the addresses of peers, so that a member can start without control. It is replaced atomically, with
	// mode 0600. Its directory must exist. "": no file.
	RememberFile string
	// Seeds are addresses, host:port, to join in addition to those of SetSeeds.
	Seeds []string
	// JoinDelay is how long the first join waits for SetSeeds, because control may deliver newer keys with the seeds. 0: no
	// delay.
	JoinDelay time.Duration
	// Receive gets the messages that members publish, each once, on one goroutine. If it is slow, the oldest queued messages are
	// dropped. nil: messages are only relayed.
	Receive func(Message)
	// State returns the signed messages, with their ages, that other members should have, most important first. Full exchanges
	// send up to MaxState bytes of them, to repair lost messages. It is called on several goroutines and must return quickly.
	// nil: none.
	State func() iter.Seq2[string, time.Duration]
	// HandleTLS gets the TLS connections to Bind's TCP port. It must not block. It must close them, because Stop does not. nil:
	// they are closed.
	HandleTLS func(net.Conn)
	// Logger logs changes of members; nil: no log.
	Logger *slog.Logger
	// RejoinInterval is the time between attempts to join missing members, with a jitter of a quarter. 0: 15 s. A member without
	// others tries more often at first.
	RejoinInterval time.Duration
	// Transport replaces the sockets in tests; nil: UDP and TCP.
	Transport gossip.Transport
	// Timing is for tests; the zero value has the defaults.
	Timing gossip.Timing

	lookup func(context.Context, string) ([]netip.Addr, error) // of the host of Advertise, for tests; nil: the system's
}

const (
	defaultRejoinInterval = 15 * time.Second
	// keepGone and maxGone limit how long and how many members are listed after they died or left.
	keepGone = time.Hour
	maxGone  = 4096
	// leaveTimeout bounds the notification of others in Stop.
	leaveTimeout = 4 * time.Second
	// maxClusterID is in bytes, a quarter of memberlist's limit, because every packet contains the id.
	maxClusterID = 64
)

func (o Options) validate() error {
	if err := state.CheckName(o.Name); err != nil {
		return fmt.Errorf("option Name: %w", err)
	}
	if o.Role != RoleNode && o.Role != RoleControl {
		return errors.New("option Role: neither RoleNode nor RoleControl")
	}
	if o.ClusterID == "" || len(o.ClusterID) > maxClusterID {
		return fmt.Errorf("option ClusterID: has %d bytes, not 1 to %d", len(o.ClusterID), maxClusterID)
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
		return fmt.Errorf("option RejoinInterval: %s is less than 0", o.RejoinInterval)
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
