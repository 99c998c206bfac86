package store

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/pyserve/pyserve/config/datafile"
)

// logStore is the on-disk log. Its file can be rewritten while raft is running, because bolt leaves deleted
// entries in the file until it reuses the space.
type logStore struct {
	path string

	mu   sync.RWMutex // held for writing while the file is replaced; guards bolt
	bolt *raftboltdb.BoltStore
}

// rewrite compacts the file to its live entries, blocking other operations meanwhile. On error, the old file
// is kept. If the file cannot be reopened, all operations fail until the process restarts.
func (l *logStore) rewrite() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.bolt.Close(); err != nil {
		return fmt.Errorf("close log: %w", err)
	}
	err := compactBolt(l.path)
	reopened, openErr := openBolt(l.path)
	if openErr == nil {
		l.bolt = reopened
	}
	return errors.Join(err, openErr)
}

func compactBolt(path string) (err error) {
	unfinished := path + ".new"
	if err := os.Remove(unfinished); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	defer func() {
		if err != nil {
			os.Remove(unfinished)
			err = fmt.Errorf("rewrite log: %w", err)
		}
	}()
	from, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: boltTimeout})
	if err != nil {
		return err
	}
	defer from.Close()
	to, err := bbolt.Open(unfinished, 0o600, &bbolt.Options{
		NoFreelistSync: true, FreelistType: bbolt.FreelistMapType, Timeout: boltTimeout,
	})
	if err != nil {
		return err
	}
	const maxTransaction = 64 << 20
	if err := errors.Join(bbolt.Compact(to, from, maxTransaction), to.Sync(), to.Close()); err != nil {
		return err
	}
	if err := os.Rename(unfinished, path); err != nil {
		return err
	}
	return datafile.SyncDirectory(filepath.Dir(path))
}

func (l *logStore) use() (bolt *raftboltdb.BoltStore, done func()) {
	l.mu.RLock()
	return l.bolt, l.mu.RUnlock
}

// FirstIndex implements raft.LogStore.
func (l *logStore) FirstIndex() (uint64, error) {
	bolt, done := l.use()
	defer done()
	return bolt.FirstIndex()
}

// LastIndex implements raft.LogStore.
func (l *logStore) LastIndex() (uint64, error) {
	bolt, done := l.use()
	defer done()
	return bolt.LastIndex()
}

// GetLog implements raft.LogStore.
func (l *logStore) GetLog(index uint64, entry *raft.Log) error {
	bolt, done := l.use()
	defer done()
	return bolt.GetLog(index, entry)
}

// StoreLog implements raft.LogStore.
func (l *logStore) StoreLog(entry *raft.Log) error {
	bolt, done := l.use()
	defer done()
	return bolt.StoreLog(entry)
}

// StoreLogs implements raft.LogStore.
func (l *logStore) StoreLogs(entries []*raft.Log) error {
	bolt, done := l.use()
	defer done()
	return bolt.StoreLogs(entries)
}

// DeleteRange implements raft.LogStore.
func (l *logStore) DeleteRange(first, last uint64) error {
	bolt, done := l.use()
	defer done()
	return bolt.DeleteRange(first, last)
}

// Set implements raft.StableStore.
func (l *logStore) Set(key, value []byte) error {
	bolt, done := l.use()
	defer done()
	return bolt.Set(key, value)
}

// Get implements raft.StableStore.
func (l *logStore) Get(key []byte) ([]byte, error) {
	bolt, done := l.use()
	defer done()
	return bolt.Get(key)
}

// SetUint64 implements raft.StableStore.
func (l *logStore) SetUint64(key []byte, value uint64) error {
	bolt, done := l.use()
	defer done()
	return bolt.SetUint64(key, value)
}

// GetUint64 implements raft.StableStore.
func (l *logStore) GetUint64(key []byte) (uint64, error) {
	bolt, done := l.use()
	defer done()
	return bolt.GetUint64(key)
}

// Close implements io.Closer.
func (l *logStore) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bolt.Close()
}
