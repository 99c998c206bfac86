package store

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
)

// retryPause is the delay after a failed write, for example while the disk is full.
const retryPause = 200 * time.Millisecond

// minDiskRate is the minimum expected disk throughput in bytes per second. It extends the hung-write timeout in
// proportion to the size of the write. On a busy machine, writing 17 MB took 8 s.
const minDiskRate = 1_000_000

// largeEntry is the minimum size of an entry cached in storage.large.
const largeEntry = 64 << 10

type disk interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// storage wraps the log for raft. It records write errors for callers to query instead of letting raft panic,
// and detects hung writes.
type storage struct {
	disk
	logger   *slog.Logger
	closing  chan struct{}
	failure  atomic.Pointer[DiskError] // nil if the last entry write succeeded
	failedAt atomic.Int64              // the time of the last failure, in ns since opened
	clock    func() time.Time          // time.Now, except in tests
	before   func() error              // Options.BeforeWrite
	opened   time.Time
	started  [2]atomic.Int64 // start time of each operation class's current write, in ns since opened; 0 if idle
	watching sync.WaitGroup
	// recent holds the sizes of the latest entry writes, and stores is the number of writes so far. They are
	// tracked because bolt rewrites a large entry during each of the next four writes. Only StoreLogs uses
	// them, and raft calls it from one goroutine.
	recent [5]int
	stores int
	// large caches the newest large log entry. While that entry is last in the log, raft rereads it every 20 to
	// 40 ms per follower just to get its term. Reading a 17 MB entry from bolt each time, plus the resulting
	// garbage collection, would delay heartbeats.
	large atomic.Pointer[raft.Log]
	// soleVoter disables that cache, which only followers need.
	soleVoter atomic.Bool
}

func newStorage(d disk, o Options) *storage {
	s := &storage{disk: d, logger: o.Logger, closing: make(chan struct{}), clock: time.Now, before: o.BeforeWrite, opened: time.Now()}
	if o.OnDiskHang != nil {
		s.watching.Go(func() { s.watchHang(o.DiskHangTimeout, o.OnDiskHang) })
	}
	return s
}

// watchHang calls hung once if a write takes longer than limit.
func (s *storage) watchHang(limit time.Duration, hung func(error)) {
	interval := max(limit/10, time.Millisecond)
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for last := s.age(); ; {
		select {
		case <-ticker.C:
		case <-s.closing:
			return
		}
		now := s.age()
		if s.hangs(now, limit) && !delayed(now-last, interval) {
			hung(fmt.Errorf("disk write blocked for %s: this control node cannot take part in replication", limit))
			return
		}
		last = now
	}
}

// hangs reports whether a write has taken longer than limit.
func (s *storage) hangs(now, limit time.Duration) bool {
	for i := range s.started {
		if began := s.started[i].Load(); began != 0 && now-time.Duration(began) > limit {
			return true
		}
	}
	return false
}

// delayed reports whether a watchdog check ran so late that the process must have been starved of CPU or
// suspended. A write that appears hung may then have completed without its goroutine being scheduled yet.
func delayed(since, interval time.Duration) bool { return since > 2*interval }

// Classes of disk operations. raft serializes the operations in each class: it appends entries and writes terms
// in one goroutine, and truncates the log in another.
const (
	writeOp = iota
	truncateOp
)

// age returns the time since the storage was opened. It is monotonic, so that a clock jump does not look like a
// hung write.
func (s *storage) age() time.Duration { return s.clock().Sub(s.opened) }

// timed runs a write of size bytes under the disk hang watchdog. It postpones the recorded start time in
// proportion to size, so that large writes get more time.
func (s *storage) timed(what, size int, write func() error) error {
	if s.before != nil {
		if err := s.before(); err != nil {
			return err
		}
	}
	s.started[what].Store(int64(max(s.age(), 1) + time.Duration(size)*time.Second/minDiskRate))
	defer s.started[what].Store(0)
	return write()
}

// Close waits for the watchdog to exit and closes the on-disk store.
func (s *storage) Close() error {
	s.watching.Wait()
	return s.disk.Close()
}

// Set implements raft.StableStore.
func (s *storage) Set(key, value []byte) error {
	return s.timed(writeOp, 0, func() error { return s.disk.Set(key, value) })
}

// GetLog implements raft.LogStore.
func (s *storage) GetLog(index uint64, entry *raft.Log) error {
	if large := s.large.Load(); large != nil && large.Index == index {
		*entry = *large
		return nil
	}
	return s.disk.GetLog(index, entry)
}

// cacheLarge updates the large-entry cache after entries have been stored.
func (s *storage) cacheLarge(entries []*raft.Log) {
	for _, entry := range entries {
		if len(entry.Data) >= largeEntry && !s.soleVoter.Load() {
			s.large.Store(entry)
		} else if large := s.large.Load(); large != nil && large.Index == entry.Index {
			s.large.CompareAndSwap(large, nil)
		}
	}
}

// DeleteRange implements raft.LogStore.
func (s *storage) DeleteRange(first, last uint64) error {
	if large := s.large.Load(); large != nil && first <= large.Index && large.Index <= last {
		s.large.CompareAndSwap(large, nil) // unless a newer entry was stored concurrently
	}
	return s.timed(truncateOp, 0, func() error { return s.disk.DeleteRange(first, last) })
}

var committedKey = []byte("PyServeCommitted")

// loadCommitted returns the index stored by saveCommitted, or zero.
func (s *storage) loadCommitted() (uint64, error) {
	index, err := s.GetUint64(committedKey)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, nil
	}
	return index, err
}

func (s *storage) saveCommitted(index uint64) error { return s.disk.SetUint64(committedKey, index) }

// DiskError reports a failed write to the data directory.
type DiskError struct{ Err error }

func (e *DiskError) Error() string {
	advice := "check the disk"
	if errors.Is(e.Err, syscall.ENOSPC) || errors.Is(e.Err, syscall.EDQUOT) {
		advice = "free some space and try again"
	}
	return fmt.Sprintf("the control node's disk rejects writes: %v; %s", e.Err, advice)
}

func (e *DiskError) Unwrap() error { return e.Err }

func (s *storage) diskError() error {
	if failure := s.failure.Load(); failure != nil {
		return failure
	}
	return nil
}

// failedWithin reports whether the last write failed, and less than d ago.
func (s *storage) failedWithin(d time.Duration) bool {
	return s.failure.Load() != nil && s.age()-time.Duration(s.failedAt.Load()) < d
}

func (s *storage) recordFailure(err error) error {
	failure := &DiskError{err}
	s.failedAt.Store(int64(s.age()))
	if s.failure.Swap(failure) == nil {
		s.logger.Error("changes are rejected until the disk accepts writes again", "error", failure)
	}
	return failure
}

// recordSuccess clears the failure after a successful entry write. Term writes do not count: on a full disk,
// each election may store its term and then fail to store the entry that follows.
func (s *storage) recordSuccess() {
	if s.failure.Swap(nil) != nil {
		s.logger.Info("the disk accepts writes again")
	}
}

// StoreLog implements raft.LogStore.
func (s *storage) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// rewritten returns an upper bound on the number of entry bytes that bolt writes when storing entries.
func (s *storage) rewritten(entries []*raft.Log) (size int) {
	last := &s.recent[s.stores%len(s.recent)]
	*last = 0
	for _, entry := range entries {
		*last += len(entry.Data)
	}
	s.stores++
	for _, earlier := range s.recent {
		size += earlier
	}
	return size
}

// StoreLogs implements raft.LogStore. A leader steps down when a write fails. A sole voter is reelected
// immediately and writes a no-op entry, so StoreLogs pauses after a failed no-op to avoid spinning.
func (s *storage) StoreLogs(entries []*raft.Log) error {
	err := s.timed(writeOp, s.rewritten(entries), func() error { return s.disk.StoreLogs(entries) })
	if err == nil {
		s.cacheLarge(entries)
		s.recordSuccess()
		return nil
	}
	err = s.recordFailure(err)
	if len(entries) == 1 && entries[0].Type == raft.LogNoop {
		s.pause()
	}
	return err
}

const termKey = "CurrentTerm"

// SetUint64 implements raft.StableStore. raft writes the term at every start and election, and panics on
// failure. Unchanged values are therefore skipped, and a failed term write is retried until the store closes.
func (s *storage) SetUint64(key []byte, value uint64) error {
	if current, err := s.GetUint64(key); err == nil && current == value {
		return nil
	}
	for {
		err := s.timed(writeOp, 0, func() error { return s.disk.SetUint64(key, value) })
		if err == nil {
			return nil
		}
		if err = s.recordFailure(err); string(key) != termKey {
			return err
		}
		if !s.pause() {
			return nil // raft is shutting down and will not vote in this term
		}
	}
}

// pause waits before a retry. It returns false if the store closes.
func (s *storage) pause() bool {
	timer := time.NewTimer(retryPause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-s.closing:
		return false
	}
}

// recoverSingle makes this server the only voter. Uncommitted entries become committed, because no peer is
// left to overrule them.
func (r *Replica) recoverSingle() error {
	_, transport := raft.NewInmemTransport(raft.ServerAddress(r.id))
	err := raft.RecoverCluster(r.raftConfig(false), newMachine(r.machine.seal, r.options.Dir),
		r.storage, r.storage, r.snapshots, transport,
		raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(r.id), Address: raft.ServerAddress(r.id)}}})
	if err != nil {
		return fmt.Errorf("make this control node the only voter: %w", err)
	}
	r.logger.Warn("this control node is now the only voter; changes stored only on the others are lost", "id", r.id)
	return nil
}
