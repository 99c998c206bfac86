package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/pyserve/pyserve/config/datafile"
)

// boltTimeout is the timeout for acquiring bolt's file lock, which no other process should hold.
const boltTimeout = time.Second

// serverKey is the key under which the log stores the server ID. Unlike the address or host name, the ID must
// never change.
var serverKey = []byte("PyServeServerID")

// openLog opens the log and returns its server ID. If the log does not exist, openLog bootstraps it with name as
// the only voter. If admitted is set to a server ID assigned by an existing cluster, the log is created empty
// instead.
func openLog(dir, name, admitted string, snapshots raft.SnapshotStore) (log *raftboltdb.BoltStore, id string, err error) {
	path := filepath.Join(dir, logFile)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createLog(path, name, admitted, snapshots); err != nil {
			return nil, "", fmt.Errorf("create log: %w", err)
		}
	}
	if log, err = openBolt(path); err != nil {
		return nil, "", err
	}
	raw, err := log.Get(serverKey)
	if err != nil {
		log.Close()
		return nil, "", fmt.Errorf("log %s is corrupt: no server ID", path)
	}
	return log, string(raw), nil
}

// createLog creates the log under a temporary name and renames it when complete. A crash between raft's two
// bootstrap writes would otherwise leave an unusable log.
func createLog(path, name, admitted string, snapshots raft.SnapshotStore) error {
	switch existing, err := snapshots.List(); {
	case err != nil:
		return err
	case len(existing) > 0:
		return fmt.Errorf("%s is missing but snapshots exist; restore it from a backup", path)
	}
	unfinished := path + ".new"
	if err := os.Remove(unfinished); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	log, err := openBolt(unfinished)
	if err != nil {
		return err
	}
	if admitted != "" {
		err = log.Set(serverKey, []byte(admitted))
	} else {
		err = bootstrap(log, name, snapshots)
	}
	err = errors.Join(err, log.Close())
	if err == nil {
		err = os.Rename(unfinished, path)
	}
	if err != nil {
		os.Remove(unfinished)
		return err
	}
	dir := filepath.Dir(path)
	return errors.Join(datafile.SyncDirectory(dir), datafile.SyncDirectory(filepath.Dir(dir)))
}

func bootstrap(log disk, server string, snapshots raft.SnapshotStore) error {
	if err := log.Set(serverKey, []byte(server)); err != nil {
		return err
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(server)
	address, transport := raft.NewInmemTransport(raft.ServerAddress(server))
	return raft.BootstrapCluster(conf, log, log, snapshots, transport, raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: conf.LocalID, Address: address},
	}})
}

// openBolt opens a bolt file, converting bolt's panics on corrupt files into errors.
func openBolt(path string) (log *raftboltdb.BoltStore, err error) {
	if err := checkSize(path); err != nil {
		return nil, err
	}
	if err := checkPages(path); err != nil {
		return nil, err
	}
	defer recoverCorruption(path, &err)()
	log, err = raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout: boltTimeout,
			// Do not persist the freelist: bolt would write it on every commit, and it is large after old
			// entries are deleted.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
	if err != nil {
		return nil, openError(path, err)
	}
	return log, nil
}

func openError(path string, err error) error {
	if errors.Is(err, bolterrors.ErrTimeout) {
		return fmt.Errorf("log %s is in use by another process", path)
	}
	return fmt.Errorf("open log %s: %w", path, err)
}

// checkPages visits every page that is in use. When bolt opens a file for writing, it does so in a separate
// goroutine, whose panic on a corrupt page would crash the process.
func checkPages(path string) (err error) {
	defer recoverCorruption(path, &err)()
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: boltTimeout})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return openError(path, err)
	}
	defer db.Close()

	if err := db.View(func(tx *bbolt.Tx) error { return checkBucket(tx.Cursor().Bucket()) }); err != nil {
		return fmt.Errorf("log %s is corrupt: %w", path, err)
	}
	return nil
}

// checkBucket verifies that the keys of b and its nested buckets are sorted, and that a search finds them.
func checkBucket(b *bbolt.Bucket) error {
	var previous []byte
	cursor, search := b.Cursor(), b.Cursor()
	for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
		if found, _ := search.Seek(key); bytes.Compare(previous, key) >= 0 || !bytes.Equal(found, key) {
			return errors.New("keys out of order")
		}
		previous = key

		if value != nil {
			continue
		}
		if nested := b.Bucket(key); nested != nil {
			if err := checkBucket(nested); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkSize detects a truncated file, such as an incomplete copy. bolt would read past its end in a separate
// goroutine and crash the process. The file starts with two copies of bbolt's common.Meta, each after a
// 16-byte page header.
func checkSize(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	page := make([]byte, 16+64)
	pageSize, pages, transaction := int64(0), int64(0), uint64(0)
	for range 2 { // the second copy is on the next page
		if n, _ := f.ReadAt(page, pageSize); n < len(page) {
			return fmt.Errorf("log %s is corrupt: truncated", path)
		}
		meta, native := page[16:], binary.NativeEndian
		sum := fnv.New64a()
		sum.Write(meta[:56])
		if native.Uint64(meta[56:]) != sum.Sum64() {
			continue // try the other copy; if neither is valid, bolt returns an error
		}
		pageSize = int64(native.Uint32(meta[8:]))
		if id := native.Uint64(meta[48:]); id >= transaction {
			pages, transaction = int64(native.Uint64(meta[40:])), id
		}
	}
	if size := info.Size(); size/max(pageSize, 1) < pages {
		return fmt.Errorf("log %s is corrupt: truncated to %d bytes", path, size)
	}
	return nil
}

// recoverCorruption turns a panic or memory fault while reading a memory-mapped file into an error. Usage: defer
// recoverCorruption(path, &err)().
func recoverCorruption(path string, err *error) func() {
	old := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(old)
		if p := recover(); p != nil {
			*err = fmt.Errorf("log %s is corrupt: %v", path, p)
		}
	}
}

// logSummary is the membership information found in a log.
type logSummary struct {
	members []raft.Server // latest Raft configuration, or nil
	servers []loggedServer
}

func (f *logSummary) addCommand(seal *sealer, index uint64, data []byte) error {
	c, err := seal.decodeCommand(data)
	if err != nil {
		return err
	}
	if put := c.GetPutServer(); put != nil {
		if server, err := serverFrom(put.GetServer()); err == nil { // an invalid record is rejected when applied
			f.servers = append(f.servers, loggedServer{index, server})
		}
	}
	return nil
}

// checkLog verifies that every entry after the snapshot is readable, because raft panics on a missing or
// corrupt entry.
func checkLog(log *raftboltdb.BoltStore, seal *sealer, path string, snapshot uint64) (found logSummary, err error) {
	defer recoverCorruption(path, &err)()
	first, err := log.FirstIndex()
	if err != nil {
		return found, fmt.Errorf("read log %s: %w", path, err)
	}
	last, err := log.LastIndex()
	if err != nil {
		return found, fmt.Errorf("read log %s: %w", path, err)
	}
	if last <= snapshot && snapshot > 0 {
		return found, nil
	}
	if last == 0 && snapshot == 0 {
		return found, nil // admitted, but nothing replicated yet
	}
	if first > snapshot+1 || first == 0 {
		return found, fmt.Errorf("log %s starts at entry %d, but the newest readable snapshot ends at %d: "+
			"the entries in between are lost; restore a backup", path, first, snapshot)
	}
	for i := snapshot + 1; i <= last; i++ {
		var entry raft.Log
		err := log.GetLog(i, &entry)
		if err == nil && entry.Type == raft.LogCommand {
			err = found.addCommand(seal, i, entry.Data)
		}
		if err == nil && entry.Type == raft.LogConfiguration {
			found.members = raft.DecodeConfiguration(entry.Data).Servers
		}
		if err != nil {
			return found, fmt.Errorf("read entry %d of log %s: %w", i, path, err)
		}
	}
	return found, nil
}

// restoreNewest loads the newest snapshot, if any, and returns its index and raft configuration. It does not
// fall back to an older snapshot: that is safe only if the log still holds all later entries, and the
// operator needs to know about the corruption.
func restoreNewest(into *machine, snapshots raft.SnapshotStore) (uint64, []raft.Server, error) {
	all, err := snapshots.List()
	if err != nil {
		return 0, nil, fmt.Errorf("list snapshots: %w", err)
	}
	if len(all) == 0 {
		return 0, nil, nil
	}
	newest := all[0]
	_, from, err := snapshots.Open(newest.ID)
	if err == nil {
		err = into.Restore(from)
		from.Close()
	}
	switch {
	case errors.Is(err, errTooNew):
		return 0, nil, fmt.Errorf("read snapshot %s: %w", newest.ID, err)
	case err != nil:
		return 0, nil, fmt.Errorf("read snapshot %s: %w; move it out of --data-dir to use the previous snapshot",
			newest.ID, err)
	}
	into.mu.Lock()
	defer into.mu.Unlock()
	into.applied = newest.Index
	return newest.Index, newest.Configuration.Servers, nil
}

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
