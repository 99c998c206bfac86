// Package store holds the control plane's durable state: revisions with their bundles and config files,
// enrolled nodes, tokens, operator contexts, keys and the audit trail. The state is a Raft state machine
// (hashicorp/raft), replicated to every control node. A single voter needs no network.
//
// The package does not validate configs, sign releases or check permissions.
//
// To commit a revision, call [Store.Next], sign a release, and call [Store.Commit]. Writes are durable when
// they return. Reads are served from memory, and returned values are immutable. [Store.Changed] signals
// changes.
//
// A write passes through write.go (append or forward), machine.go and state.go (apply); upload.go splits
// large revisions. The on-disk format is defined in command.go, snapshot.go and seal.go. See DESIGN.md for
// the rationale.
package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

const (
	// Every snapshotInterval, raft takes a snapshot if snapshotEntries entries have accumulated, and retains
	// that many trailing entries. Entries since the last snapshot are replayed after a crash; replaying a
	// revision with 100,000 resources takes 90 ms.
	snapshotEntries  = 64
	snapshotInterval = 30 * time.Second
	keptSnapshots    = 2

	// openTimeout is the maximum time Open waits for leadership. The election takes milliseconds unless the
	// disk rejects writes.
	openTimeout = 10 * time.Second
	// catchUpTimeout extends openTimeout if there is a leader, because raft backs off for up to ten seconds
	// before retrying a follower that was down.
	catchUpTimeout = 12 * time.Second
	// noLeaderInterval is the interval between Open's calls to OnNoLeader; it is longer than an election.
	// Open stops waiting after maxMissedQuorums consecutive calls without a quorum, because the peers may be
	// down for days.
	noLeaderInterval = 1500 * time.Millisecond
	maxMissedQuorums = 2
	// closeTimeout is the maximum time Close waits for in-flight writes before aborting them.
	closeTimeout = 5 * time.Second
)

// ErrClosed is returned by writes after Close.
var ErrClosed = errors.New("store is closed")

// Options configure a store.
type Options struct {
	// Dir is the store's dedicated directory. It is created with mode 0700 if necessary. Required.
	Dir string
	// Name is the control node's name. It becomes the server ID of a new log; an existing log keeps its ID.
	// Required.
	Name string
	// Key returns the storage encryption key. During a rotation it returns several concatenated keys of
	// [SealKeyBytes] each; the first is used for encryption and any can decrypt. Open calls it once, with the
	// directory locked. used reports whether the directory already contains a store, which needs its existing
	// key. Required.
	Key func(used bool) ([]byte, error)
	// Logger receives warnings, errors and raft's debug messages. If nil, they are discarded.
	Logger *slog.Logger
	// Now is the clock for timestamps. If nil, time.Now is used.
	Now func() time.Time
	// Lock is the directory lock, if the caller already holds it. If nil, Open acquires the lock. In either
	// case, the store releases the lock when it is closed.
	Lock *Lock
	// Network connects to other control nodes. If nil, the store cannot be replicated.
	Network *Network
	// Volatile keeps no log and no snapshots, so the state ends with Close. Network must be nil.
	Volatile bool
	// RaftTimeout is raft's heartbeat, election and lease timeout with several control nodes. Followers
	// replace a silent leader after one to three timeouts, and a leader steps down after one without
	// a majority. Zero means [DefaultRaftTimeout].
	RaftTimeout time.Duration
	// Server is the ID under which an existing cluster admitted this control node; an empty directory then
	// starts as a follower. It is empty for the first control node of a new cluster.
	Server string
	// Forward sends a command to the leader, which passes it to [Replica.ApplyCommand]. If nil, writes fail
	// on followers.
	Forward func(ctx context.Context, leader Server, command []byte) error
	// OnNoLeader, if non-nil, is called repeatedly by Open while there is no leader, for example to announce
	// a new address to the peers. It may read the store, and returns the number of peers reached. An error
	// aborts Open.
	OnNoLeader func(s *Store) (reached int, err error)
	// ForceSingle makes this control node the only voter, overriding the log. It recovers a cluster that has
	// permanently lost its quorum.
	ForceSingle bool
	// OnDiskHang, if non-nil, is called once when a disk write exceeds DiskHangTimeout. A leader with a hung
	// disk would otherwise remain the leader without making progress.
	OnDiskHang func(error)
	// OnBroken, if non-nil, is called once when a log entry cannot be applied, for example because a newer
	// version wrote it. The store then keeps its last state and rejects writes, so the process should exit.
	// OnBroken must not call the store.
	OnBroken func(error)
	// DiskHangTimeout is the time limit for a disk write. Zero means 10 s.
	DiskHangTimeout time.Duration
	// BeforeWrite is a test hook called before each log write. An error fails the write.
	BeforeWrite func() error

	versions *versions // command versions, for tests; if nil, currentVersions is used
}

// Store is the cluster's durable state: revisions, nodes, tokens, contexts, keys, entries and the audit
// trail. It is safe for concurrent use.
type Store struct {
	// Replica holds the replicated log, and Membership manages its servers.
	Replica    *Replica
	Membership Membership

	machine   *machine
	now       func() time.Time
	uploading chan struct{} // semaphore held while a revision is uploaded
	closeOnce sync.Once
	closeErr  error
}

// Open opens or creates the store. It returns once all committed entries are applied and the store accepts
// writes. Without a quorum, it eventually returns a read-only store. ctx applies only to opening.
//
// Open fails if the directory is locked or not writable, or if the log or snapshot is corrupt or was written
// by a newer version.
func Open(ctx context.Context, o Options) (*Store, error) {
	if o.Dir == "" || o.Name == "" || o.Key == nil {
		return nil, errors.New("store: Options.Dir, Options.Name and Options.Key are required")
	}
	if o.Volatile && o.Network != nil {
		return nil, errors.New("store: a volatile store cannot be replicated")
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.RaftTimeout == 0 {
		o.RaftTimeout = DefaultRaftTimeout
	}
	if o.DiskHangTimeout == 0 {
		o.DiskHangTimeout = 10 * time.Second
	}
	r := &Replica{options: o, now: o.Now, logger: o.Logger, lock: o.Lock}
	s := &Store{Replica: r, Membership: Membership{r}, now: o.Now, uploading: make(chan struct{}, 1)}
	if o.OnNoLeader != nil {
		r.onNoLeader = func() (int, error) { return o.OnNoLeader(s) }
	}
	members, err := r.load()
	if err == nil {
		s.machine = r.machine
		err = r.startRaft(ctx, members)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open store: %w", err), s.Close())
	}
	return s, nil
}

// Changed returns a channel that is closed at the next change of any kind. Call it before reading, so that no change is
// missed:
//
//	for {
//		changed := s.Changed()
//		use(s.Active())
//		<-changed
//	}
func (s *Store) Changed() <-chan struct{} { return s.machine.nextChange() }

// IsLeader reports whether this control node is the leader, and so has the latest state. See [Replica.IsLeader].
func (s *Store) IsLeader() bool { return s.Replica.IsLeader() }

// Close waits for in-flight writes, stops the store and waits for its goroutines. Later calls return the same
// result.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.Replica.close() })
	return s.closeErr
}

func (r *Replica) close() error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.membershipMu.Lock()
	defer r.membershipMu.Unlock()
	var problems []error
	if r.storage != nil {
		r.drainWrites()
		close(r.storage.closing)
	}
	if e := r.engine; e != nil {
		problems = append(problems, e.shutdown())
		r.drainWrites()
		if e.network {
			if err := r.storage.saveCommitted(r.machine.appliedIndex()); err != nil {
				r.logger.Debug("cannot store the commit index", "error", err)
			}
		}
	}
	if r.storage != nil {
		problems = append(problems, r.storage.Close())
	}
	if r.lock != nil {
		problems = append(problems, r.lock.Close()) // unlock last, because another process may then open the directory
	}
	if err := errors.Join(problems...); err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// awaitWrites waits for in-flight writes, because raft never completes some futures after shutdown. It
// reports whether they finished within closeTimeout.
func (r *Replica) awaitWrites() bool {
	settled := make(chan struct{})
	go func() {
		r.writes.Wait()
		close(settled)
	}()
	timer := time.NewTimer(closeTimeout)
	defer timer.Stop()
	select {
	case <-settled:
		return true
	case <-timer.C:
		return false
	}
}

func (r *Replica) drainWrites() {
	if !r.awaitWrites() {
		r.logger.Warn("closing the store with writes still in progress")
	}
}
