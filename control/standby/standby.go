// Package standby keeps a restored cluster away from the original while that is still running, as it
// is when a restore is tested. Both have the same keys and DNS credentials, and the restored one has
// the higher epoch, so nodes would prefer it.
//
// A restored cluster is a copy if an original control node responds, or if the operator says so. A copy
// has its own gossip keys, rejects the original nodes, and leaves DNS and certificates alone until an
// admin takes over. Otherwise, DNS and certificates wait only while half of the published addresses
// respond although their nodes have not connected. Fewer may be survivors, or somebody else's machines.
package standby

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const (
	entryKey = store.RestorePrefix + "standby"

	probeInterval = 2 * time.Second
	probeTimeout  = 3 * time.Second
	// silence is how long published addresses that have responded must be gone, so that a restart of the
	// original nodes is not taken for their loss.
	silence = time.Minute
)

var (
	// ErrOriginalNode rejects a node, or a join token, that belongs to the original cluster.
	ErrOriginalNode = errors.New("this control node has a restored copy of the cluster, " +
		"and accepts only nodes that enroll with a join token created on the copy")
	// ErrNotEmpty rejects a test in a cluster whose config it would replace.
	ErrNotEmpty = errors.New("a restore can be tested only on a new control node without a config")
)

// Options configure a [Standby].
type Options struct {
	Store *store.Store
	// Peers is nil if this control node cannot contact others.
	Peers replication.Peers
	// Endpoint is this control node's API address.
	Endpoint string
	// Unclaimed returns the host:port of each published address that no connected node has, and the
	// number of all published addresses.
	Unclaimed func() (addresses []string, published int, err error)
	Dial      dialer.Func
	Logger    *slog.Logger
}

// Standby decides whether a restored cluster is in charge. It is safe for concurrent use.
type Standby struct {
	options    Options
	responding atomic.Pointer[string] // an unclaimed address that responded to the last probe, or nil
}

// New returns a Standby. The caller must call Run.
func New(o Options) *Standby { return &Standby{options: o} }

// load returns the stored state, or nil if the cluster is in charge.
func (s *Standby) load() (state *storev1.Standby, stored []byte) {
	if stored = s.options.Store.Entry(entryKey); stored == nil {
		return nil, nil
	}
	state = &storev1.Standby{}
	if err := proto.Unmarshal(stored, state); err != nil {
		state.CopyReason = "the stored state of the restore is corrupt"
	}
	return state, stored
}

func (s *Standby) save(ctx context.Context, state *storev1.Standby, previous []byte) error {
	value, err := proto.Marshal(state)
	if err != nil {
		return err
	}
	return s.options.Store.PutEntry(ctx, entryKey, value, previous)
}

// Active reports whether DNS records and certificates must be left alone.
func (s *Standby) Active() bool { return s.options.Store.Entry(entryKey) != nil }

// CopyReason returns why this cluster is known to be a copy, or "".
func (s *Standby) CopyReason() string {
	state, _ := s.load()
	return state.GetCopyReason()
}

// Reason describes the standby for an operator, or returns "" if there is nothing to report.
func (s *Standby) Reason() string {
	if reason := s.CopyReason(); reason != "" {
		return reason + ", so this copy leaves its nodes, DNS records and certificates alone"
	}
	if address := s.responding.Load(); address != nil && s.Active() {
		return fmt.Sprintf("the published address %s still responds, but its node has not connected, "+
			"so DNS records and certificates are left alone", *address)
	}
	return ""
}

// Admit returns [ErrOriginalNode] if this cluster is a copy, and a node or a token that was created at
// this time came with the backup.
func (s *Standby) Admit(created time.Time) error {
	state, _ := s.load()
	if state.GetCopyReason() != "" && !created.After(state.GetBackupCreated().AsTime()) {
		return ErrOriginalNode
	}
	return nil
}

// CanTest reports whether a restore would replace nothing but an empty cluster or a copy.
func (s *Standby) CanTest() bool { return s.options.Store.Active() == nil || s.CopyReason() != "" }

// Begin enters standby if necessary. Call it before the backup is restored.
func (s *Standby) Begin(ctx context.Context, r *store.Restoration, test bool) error {
	if test && !s.CanTest() {
		return ErrNotEmpty
	}
	if !test && !r.HistoryLost {
		return nil // this is the original cluster
	}

	previous, stored := s.load()
	state := &storev1.Standby{
		Controls: r.Endpoints(), BackupCreated: timestamppb.New(r.Info.Created),
		CopyReason: previous.GetCopyReason(),
	}
	if test {
		state.CopyReason = "it was restored with --test beside the original cluster"
	} else if state.CopyReason == "" {
		state.CopyReason = s.findOriginal(ctx, state.Controls)
	}
	if state.CopyReason == "" && !r.HasEntries {
		return nil // there are no DNS records or certificates
	}
	return s.save(audit.WithoutNote(ctx), state, stored)
}

// TakeOver ends the standby, and reports whether there was one.
func (s *Standby) TakeOver(ctx context.Context) (changed bool, err error) {
	_, stored := s.load()
	if stored == nil {
		return false, nil
	}
	return true, s.options.Store.PutEntry(ctx, entryKey, nil, stored)
}

// Run ends a standby once the original nodes have connected or are gone, until ctx is done.
func (s *Standby) Run(ctx context.Context) {
	var seen time.Time // when an unclaimed address last responded
	for backoff.Sleep(ctx, probeInterval) == nil {
		state, stored := s.load()
		if state == nil || state.GetCopyReason() != "" || !s.options.Store.IsLeader() {
			continue
		}
		if err := s.probe(ctx, state, stored, &seen); err != nil && ctx.Err() == nil {
			s.options.Logger.Warn("cannot check whether the original cluster is running; retrying", "error", err)
		}
	}
}

func (s *Standby) probe(ctx context.Context, state *storev1.Standby, stored []byte, seen *time.Time) error {
	if state.CopyReason = s.findOriginal(ctx, state.GetControls()); state.CopyReason != "" {
		return s.save(ctx, state, stored)
	}
	unclaimed, published, err := s.options.Unclaimed()
	if err != nil {
		return err
	}

	responses := probeAll(ctx, unclaimed, func(ctx context.Context, address string) (bool, error) {
		conn, err := s.options.Dial(ctx, address)
		if err != nil {
			return false, err
		}
		return true, conn.Close()
	})
	var responding []string
	for i, address := range unclaimed {
		if responses[i] {
			responding = append(responding, address)
		}
	}

	isHalf := func(addresses []string) bool { return len(addresses) > 0 && 2*len(addresses) >= published }
	if isHalf(responding) {
		*seen = time.Now()
		s.responding.Store(&responding[0])
		return nil
	}
	s.responding.Store(nil)
	if isHalf(unclaimed) && time.Since(*seen) < silence {
		return nil
	}
	return s.options.Store.PutEntry(ctx, entryKey, nil, stored)
}

// findOriginal describes a running control node at one of the original endpoints, or returns "". New
// control nodes often have the old addresses and names, so they are recognized by their certificates.
func (s *Standby) findOriginal(ctx context.Context, endpoints []string) string {
	if s.options.Peers == nil {
		return ""
	}
	own := []string{s.options.Endpoint}
	for _, server := range s.options.Store.Replica.OtherServers() {
		own = append(own, server.Endpoint)
	}
	endpoints = slices.DeleteFunc(slices.Clone(endpoints), func(e string) bool { return slices.Contains(own, e) })
	if len(endpoints) == 0 {
		return ""
	}

	certificates := probeAll(ctx, slices.Concat(endpoints, own), s.options.Peers.Identify)
	for i, endpoint := range endpoints {
		if c := certificates[i]; c != nil && !slices.ContainsFunc(certificates[len(endpoints):], c.Equal) {
			return fmt.Sprintf("the original cluster's control node at %s is still running", endpoint)
		}
	}
	return ""
}

// probeAll probes the addresses concurrently. The result of a failed probe is the zero value.
func probeAll[T bool | *x509.Certificate](
	ctx context.Context, addresses []string, probe func(context.Context, string) (T, error),
) []T {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	results := make([]T, len(addresses))
	var probes sync.WaitGroup
	for i, address := range addresses {
		probes.Go(func() { results[i], _ = probe(ctx, address) })
	}
	probes.Wait()
	return results
}
