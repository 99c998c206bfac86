package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft"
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
	// Forward sends a command to the leader, which passes it to [Store.ApplyCommand]. If nil, writes fail unless this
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

// Store is control's durable state. It is safe for concurrent use.
type Store struct {
	options   Options
	now       func() time.Time
	logger    *slog.Logger
	machine   *machine
	storage   *storage
	log       *logStore // below storage
	snapshots raft.SnapshotStore
	lock      *Lock
	id        string // server id in raft's configuration
	joining   bool   // the log was empty at the start; the leader fills it

	membershipMu sync.Mutex // serializes Admit, which may replace engine, and Close; locked before mu

	mu        sync.Mutex     // guards closed, engine and resumed; writes.Add only while not closed
	closed    bool           // no new writes
	engine    *engine        // nil: not started, or a restart failed
	resumed   chan struct{}  // while writes are paused: closed when they resume
	writes    sync.WaitGroup // writes in progress
	uploading chan struct{}  // holds an element during the upload of a revision
	closeOnce sync.Once
	closeErr  error // result of Close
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
	s := &Store{options: o, now: o.Now, logger: o.Logger, lock: o.Lock, uploading: make(chan struct{}, 1)}
	if err := s.open(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("open the store: %w", err), s.Close())
	}
	return s, nil
}

// open stores what it opened in s, so that Close releases it after an error.
func (s *Store) open(ctx context.Context) (err error) {
	o := s.options
	if s.lock == nil {
		if s.lock, err = Acquire(o.Dir); err != nil {
			return err
		}
	}
	if err := prepareDirectory(o.Dir); err != nil {
		return err
	}
	seal, err := openSealer(o)
	if err != nil {
		return err
	}
	s.machine = newMachine(seal, o.Dir)
	s.snapshots, err = raft.NewFileSnapshotStoreWithLogger(o.Dir, keptSnapshots, &raftLogger{to: o.Logger})
	if err != nil {
		return fmt.Errorf("the data directory %s is not writable: %w", o.Dir, err)
	}
	bolt, server, err := openLog(o.Dir, o.Name, o.Server, s.snapshots)
	if err != nil {
		return err
	}
	s.id = server
	s.log = &logStore{path: filepath.Join(o.Dir, logFile), bolt: bolt}
	s.storage = newStorage(s.log, o)
	if server != o.Name && o.Server == "" {
		o.Logger.Debug("the store keeps the server id that it was made with", "id", server, "name", o.Name)
	}
	if o.ForceSingle {
		if err := s.recoverSingle(); err != nil {
			return err
		}
	}
	index, members, err := restoreNewest(s.machine, s.snapshots)
	if err != nil {
		return err
	}
	found, err := checkLog(bolt, seal, filepath.Join(o.Dir, logFile), index)
	if err != nil {
		return err
	}
	if found.members != nil {
		members = found.members
	}
	s.machine.setLoggedServers(found.servers)
	if err := s.applyCommitted(index); err != nil {
		return err
	}
	s.machine.onBroken = o.OnBroken
	return s.startRaft(ctx, members)
}

func openSealer(o Options) (*sealer, error) {
	key, err := o.Key(Exists(o.Dir))
	if err != nil {
		return nil, err
	}
	seal, err := newSealer(key)
	if err == nil && o.versions != nil {
		seal.versions = *o.versions
	}
	return seal, err
}

// startRaft starts raft, with the network unless this control is the only voter, and waits until committed entries are
// applied.
func (s *Store) startRaft(ctx context.Context, members []raft.Server) error {
	s.joining = len(members) == 0
	alone := len(members) == 1 && string(members[0].ID) == s.id
	var l net.Listener
	if !alone {
		var err error
		if l, err = s.listen(); err != nil {
			return err
		}
	}
	e, err := s.startEngine(l)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.engine = e
	s.mu.Unlock()
	switch {
	case alone:
		return s.awaitLeadership(ctx, openTimeout)
	case s.joining:
		return nil // empty: see WaitJoined
	}
	return s.awaitCatchUp(ctx)
}

func (s *Store) listen() (net.Listener, error) {
	if s.options.Network == nil {
		return nil, errors.New("the cluster has several controls, but this one has no network to reach them")
	}
	return s.options.Network.Listen()
}

// awaitLeadership waits until this server is the leader and has applied its log.
func (s *Store) awaitLeadership(ctx context.Context, timeout time.Duration) error {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	for {
		changed := s.Changed()
		if s.IsLeader() {
			return s.machine.err()
		}
		if err := s.machine.err(); err != nil {
			return fmt.Errorf("apply the log: %w", err)
		}
		select {
		case <-changed:
		case <-timer.C:
			return s.withDiskError(errors.New("the store did not become the leader"))
		case <-ctx.Done():
			return s.withDiskError(fmt.Errorf("the store did not become the leader: %w", ctx.Err()))
		}
	}
}

// awaitCatchUp waits until this control has applied what the leader has committed. Without a leader it gives up after a
// while: the state can still be read and served to nodes.
func (s *Store) awaitCatchUp(ctx context.Context) error {
	timer := time.NewTimer(openTimeout)
	defer timer.Stop()
	poll, noLeader := time.NewTicker(10*time.Millisecond), time.NewTicker(noLeaderInterval)
	defer poll.Stop()
	defer noLeader.Stop()
	extended, missed := false, 0
	for {
		applied, committed := s.Applied()
		if _, led := s.Leader(); led && committed > 0 && applied >= committed && s.hasApplied(committed) || s.IsLeader() {
			return s.machine.err()
		}
		if err := s.machine.err(); err != nil {
			return fmt.Errorf("apply the log: %w", err)
		}
		select {
		case <-poll.C:
		case <-noLeader.C:
			noQuorum, err := s.reportNoLeader()
			if err != nil {
				return err
			}
			if missed++; !noQuorum {
				missed = 0
			}
			if missed == maxMissedQuorums {
				s.warnNoLeader()
				return nil
			}
		case <-timer.C:
			if _, led := s.Leader(); led && !extended {
				extended = true
				timer.Reset(catchUpTimeout)
				continue
			}
			s.warnNoLeader()
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// DiskError returns why this control's disk refuses writes, a [*DiskError], or nil. Reads are not affected, and writes
// resume when the disk accepts them again.
func (s *Store) DiskError() error { return s.storage.diskError() }

func (s *Store) warnNoLeader() {
	s.logger.Warn("no majority of the controls can be reached; serving the stored configuration, changes are refused")
}

// reportNoLeader calls OnNoLeader if there is no leader. noQuorum reports that too few controls were reached to elect
// one.
func (s *Store) reportNoLeader() (noQuorum bool, err error) {
	if _, led := s.Leader(); led || s.options.OnNoLeader == nil {
		return false, nil
	}
	reached, err := s.options.OnNoLeader(s)
	return 1+reached < len(s.Voters())/2+1, err
}

// withDiskError adds the disk's error to err, if there is one.
func (s *Store) withDiskError(err error) error {
	if why := s.DiskError(); err != nil && why != nil && !errors.As(err, new(*DiskError)) {
		return fmt.Errorf("%w (%w)", err, why)
	}
	return err
}

// Changed returns a channel that is closed at the next change of any kind. Call it before reading, so that no change is
// missed:
//
//	for {
//		changed := s.Changed()
//		use(s.Active())
//		<-changed
//	}
func (s *Store) Changed() <-chan struct{} {
	s.machine.mu.RLock()
	defer s.machine.mu.RUnlock()
	return s.machine.changed
}
