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
	// A snapshot is written after snapshotEntries log entries, checked every snapshotInterval; as many entries are kept
	// behind it. After a crash, the entries since the last snapshot are applied again. Applying a revision of 100,000
	// resources takes 90 ms.
	snapshotEntries  = 64
	snapshotInterval = 30 * time.Second
	keptSnapshots    = 2

	// openTimeout bounds how long Open waits to become the leader. That takes milliseconds unless the disk refuses
	// writes.
	openTimeout = 10 * time.Second
	// catchUpTimeout is added to openTimeout when there is a leader: raft retries a follower that was away for a while
	// only every ten seconds.
	catchUpTimeout = 12 * time.Second
	// noLeaderInterval is how long Open waits for a leader before it calls OnNoLeader; an election takes less. After
	// maxMissedQuorums calls in a row that did not reach a majority, Open stops waiting: the other controls may be away
	// for days.
	noLeaderInterval = 1500 * time.Millisecond
	maxMissedQuorums = 2
	// closeTimeout bounds how long Close waits for writes in progress before it aborts them.
	closeTimeout = 5 * time.Second
)

// ErrClosed is returned by writes after Close.
var ErrClosed = errors.New("the store is closed")

// Options configure a store.
type Options struct {
	// Dir is used by the store alone. It is created with mode 0700 if it does not exist. Required.
	Dir string
	// Name is this control's name. It becomes the server id in a new log; an existing log keeps its id. Required.
	Name string
	// Key returns the key that encrypts everything in the directory. While it is being replaced, it returns several keys,
	// one after the other: all decrypt, and the first one encrypts. Each has [SealKeyBytes]. Open calls it once, while it
	// holds the directory's lock. used reports whether the directory already holds a store, which only its own key can
	// open. Required.
	Key func(used bool) ([]byte, error)
	// Logger receives problems, and raft's own messages at debug level; nil discards them.
	Logger *slog.Logger
	// Now is the clock for timestamps; nil means time.Now.
	Now func() time.Time
	// Lock is the directory's lock if the caller already holds it; nil makes Open acquire it. The store closes it.
	Lock *Lock
	// Network connects to other controls; nil means that there can be none.
	Network *Network
	// Server is the id under which an existing cluster admitted this control. An empty directory then starts as a
	// replica. Empty: the first control of a new cluster.
	Server string
	// Forward sends a command to the leader, which passes it to [Replica.ApplyCommand]. If nil, writes fail unless this
	// control is the leader.
	Forward func(ctx context.Context, leader Server, command []byte) error
	// OnNoLeader is called repeatedly by Open while there is no leader. It can inform the other controls that this one
	// has a new address. It may read the store and returns how many controls it reached; an error aborts Open. May be
	// nil.
	OnNoLeader func(s *Store) (reached int, err error)
	// ForceSingle makes this control the only voter, whatever the log says. It recovers a cluster that has lost its majority
	// for good.
	ForceSingle bool
	// OnDiskHang is called once when a write to disk has taken longer than DiskHangTimeout. A leader whose disk hangs
	// would otherwise stay the leader and make no progress. May be nil.
	OnDiskHang func(error)
	// OnBroken is called once when an entry of the log cannot be applied, for example because a newer version wrote it.
	// The store then keeps its last state and accepts no writes, so the process should end. It must not call the store.
	// May be nil.
	OnBroken func(error)
	// DiskHangTimeout is the longest time a write to disk may take. 0 means 10 s.
	DiskHangTimeout time.Duration
	// BeforeWrite is called before each write to the log, which fails if it returns an error. Only tests set it.
	BeforeWrite func() error

	versions *versions // of commands, for tests; nil: currentVersions
}

// Store is the cluster's durable state: revisions, nodes, tokens, contexts, keys, entries and the audit trail. It is safe for
// concurrent use.
type Store struct {
	// Replica holds the log that the state is built from, and Membership changes who replicates it.
	Replica    *Replica
	Membership Membership

	machine   *machine
	now       func() time.Time
	uploading chan struct{} // holds an element during the upload of a revision
	closeOnce sync.Once
	closeErr  error
}

// Open opens the store in the directory, or creates it. It returns when all committed entries are applied and the store
// accepts writes; without a majority it returns after a while, read-only. ctx bounds only the opening. It fails if
// another process uses the directory, if the directory is not writable, or if the log or snapshot is damaged or was
// written by a newer version.
func Open(ctx context.Context, o Options) (*Store, error) {
	if o.Dir == "" || o.Name == "" || o.Key == nil {
		return nil, errors.New("store: Options.Dir, Options.Name and Options.Key are required")
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Now == nil {
		o.Now = time.Now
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
		return nil, errors.Join(fmt.Errorf("open the store: %w", err), s.Close())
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

// Close stops the store and waits for its goroutines. Writes in progress finish first. Further calls return the first result.
func (s *Store) Close() error {
	s.closeOnce.Do(func() { s.closeErr = s.Replica.close() })
	return s.closeErr
}
