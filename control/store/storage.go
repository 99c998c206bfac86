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

// minDiskRate is the rate in bytes a second at which a write of entries must progress, beyond the time that any write may
// take. On a busy machine, 17 MB took 8 s.
const minDiskRate = 1_000_000

// largeEntry is the size from which the newest entry is kept in memory.
const largeEntry = 64 << 10

type disk interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// storage wraps the log for raft. It turns write errors into a state that callers can query, instead of letting raft
// end the process, and reports writes that hang.
type storage struct {
	disk
	logger   *slog.Logger
	closing  chan struct{}
	failure  atomic.Pointer[DiskError] // why entries cannot be written; nil if the last write succeeded
	clock    func() time.Time          // time.Now, except in tests
	before   func() error              // Options.BeforeWrite
	opened   time.Time
	started  [2]atomic.Int64 // start of the current write by operation, in nanoseconds after opened; 0 if there is none
	watching sync.WaitGroup
	// recent has the sizes of the last writes of entries, stores their number. bolt writes a large entry again with each
	// of the next four. Only StoreLogs uses them, which raft calls from one goroutine.
	recent [5]int
	stores int
	// large is the newest large entry. raft reads it once for each follower and to apply it, and as long as no other entry
	// follows, every 20 to 40 ms for each follower, only for its term. Reading 17 MB from bolt each time, and the garbage
	// collections that follow, delay heartbeats.
	large atomic.Pointer[raft.Log]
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
			hung(fmt.Errorf("a write to the disk has not returned for %s: this control can neither lead nor follow", limit))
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

// delayed reports whether a check came so late that this process did not run meanwhile, on a busy or suspended machine. The write may have
// returned, and only its goroutine has not run yet.
func delayed(since, interval time.Duration) bool { return since > 2*interval }

// The operations that raft runs one at a time: appends and terms, and truncation from another goroutine.
const (
	writeOp = iota
	truncateOp
)

// age returns the time since opened. It is monotonic: a jump of the clock must not look like a write that hangs.
func (s *storage) age() time.Duration { return s.clock().Sub(s.opened) }

// timed runs a write of so many bytes. A large one counts as started later.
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

// Close waits for the goroutine of newStorage and closes the disk.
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

// keepLarge updates large after entries were stored.
func (s *storage) keepLarge(entries []*raft.Log) {
	for _, entry := range entries {
		if len(entry.Data) >= largeEntry {
			s.large.Store(entry)
		} else if large := s.large.Load(); large != nil && large.Index == entry.Index {
			s.large.CompareAndSwap(large, nil)
		}
	}
}

// DeleteRange implements raft.LogStore.
func (s *storage) DeleteRange(first, last uint64) error {
	if large := s.large.Load(); large != nil && first <= large.Index && large.Index <= last {
		s.large.CompareAndSwap(large, nil) // unless a newer one is stored meanwhile
	}
	return s.timed(truncateOp, 0, func() error { return s.disk.DeleteRange(first, last) })
}

var committedKey = []byte("PyServeCommitted")

// loadCommitted returns the index that saveCommitted stored, or 0.
func (s *storage) loadCommitted() (uint64, error) {
	index, err := s.GetUint64(committedKey)
	if errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return 0, nil
	}
	return index, err
}

func (s *storage) saveCommitted(index uint64) error { return s.disk.SetUint64(committedKey, index) }

// DiskError means that the disk of the data directory refuses writes.
type DiskError struct{ Err error }

func (e *DiskError) Error() string {
	advice := "check the disk"
	if errors.Is(e.Err, syscall.ENOSPC) || errors.Is(e.Err, syscall.EDQUOT) {
		advice = "make room there and try again"
	}
	return fmt.Sprintf("control's disk refuses writes: %v; %s", e.Err, advice)
}

func (e *DiskError) Unwrap() error { return e.Err }

func (s *storage) diskError() error {
	if failure := s.failure.Load(); failure != nil {
		return failure
	}
	return nil
}

func (s *storage) recordFailure(err error) error {
	failure := &DiskError{err}
	if s.failure.Swap(failure) == nil {
		s.logger.Error("changes are refused until the disk accepts writes again", "error", failure)
	}
	return failure
}

// recordSuccess clears the failure after entries were written. A written term does not count: on a full disk a term may
// still fit where the entry after it does not, at every attempt to become the leader.
func (s *storage) recordSuccess() {
	if s.failure.Swap(nil) != nil {
		s.logger.Info("the disk accepts writes again")
	}
}

// StoreLog implements raft.LogStore.
func (s *storage) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// rewritten returns at most how many bytes of entries the next write has.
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

// StoreLogs implements raft.LogStore. A leader steps down when a write fails. A single voter is elected again at once
// and writes a no-op entry, so a failed no-op is followed by a pause.
func (s *storage) StoreLogs(entries []*raft.Log) error {
	err := s.timed(writeOp, s.rewritten(entries), func() error { return s.disk.StoreLogs(entries) })
	if err == nil {
		s.keepLarge(entries)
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

// SetUint64 implements raft.StableStore. raft panics if it cannot store the term, which it writes at every start and
// election. So an unchanged value is not written, and a failed write is retried until it succeeds or the store closes.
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
			return nil // raft is shutting down and does not vote in this term any more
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

// recoverSingle makes this server the only voter of its log. Entries that were not committed count as committed from
// then on, because no other control can say whether they were.
func (r *Replica) recoverSingle() error {
	_, transport := raft.NewInmemTransport(raft.ServerAddress(r.id))
	err := raft.RecoverCluster(r.raftConfig(false), newMachine(r.machine.seal, r.options.Dir), r.storage, r.storage, r.snapshots, transport,
		raft.Configuration{Servers: []raft.Server{{Suffrage: raft.Voter, ID: raft.ServerID(r.id), Address: raft.ServerAddress(r.id)}}})
	if err != nil {
		return fmt.Errorf("make this control the only voter: %w", err)
	}
	r.logger.Warn("this control is the only voter now; changes that only the other controls had stored are lost", "id", r.id)
	return nil
}
