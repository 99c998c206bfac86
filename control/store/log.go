package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/pyserve/pyserve/config/datafile"
)

// boltTimeout bounds the wait for bolt's own file lock, which no other process should hold.
const boltTimeout = time.Second

// serverKey is the key under which a log keeps the id of its server. A server's address or host name may change; its id
// in the raft configuration may not.
var serverKey = []byte("PyServeServerID")

// openLog opens the log and returns the id of its server. It creates a missing log: with name as the only voter, or
// empty if admitted holds the id under which a cluster admitted this control.
func openLog(dir, name, admitted string, snapshots raft.SnapshotStore) (log *raftboltdb.BoltStore, id string, err error) {
	path := filepath.Join(dir, logFile)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if err := createLog(path, name, admitted, snapshots); err != nil {
			return nil, "", fmt.Errorf("make the log: %w", err)
		}
	}
	if log, err = openBolt(path); err != nil {
		return nil, "", err
	}
	raw, err := log.Get(serverKey)
	if err != nil {
		log.Close()
		return nil, "", fmt.Errorf("the log %s is damaged: it holds no server id", path)
	}
	return log, string(raw), nil
}

// createLog creates the log under a temporary name and renames it when it is complete. raft cannot use a log if a crash
// interrupted the creation between its first two entries.
func createLog(path, name, admitted string, snapshots raft.SnapshotStore) error {
	switch existing, err := snapshots.List(); {
	case err != nil:
		return err
	case len(existing) > 0:
		return fmt.Errorf("%s is missing though there are snapshots beside it; restore it from a backup", path)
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

func bootstrap(log *raftboltdb.BoltStore, server string, snapshots raft.SnapshotStore) error {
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

// openBolt opens a bolt file. Bolt panics on some damaged files; openBolt returns an error instead.
func openBolt(path string) (log *raftboltdb.BoltStore, err error) {
	if err := checkSize(path); err != nil {
		return nil, err
	}
	defer recoverCorruption(path, &err)()
	log, err = raftboltdb.New(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			Timeout: boltTimeout,
			// With a synced freelist, every commit would write it, and it is large after old entries are deleted.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
		},
		MsgpackUseNewTimeFormat: true,
	})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return nil, fmt.Errorf("the log %s is in use by another process", path)
	case err != nil:
		return nil, fmt.Errorf("open the log %s: %w", path, err)
	}
	return log, nil
}

// checkSize returns an error for a file that is shorter than its header says, such as an incomplete copy. Bolt would
// read beyond its end in a goroutine of its own and crash the process. The layout is bbolt's common.Meta, twice, each
// after the 16 bytes of a page header.
func checkSize(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("open the log: %w", err)
	}
	page := make([]byte, 16+64)
	pageSize, pages, transaction := int64(0), int64(0), uint64(0)
	for range 2 { // the second copy follows one page after the first
		if n, _ := f.ReadAt(page, pageSize); n < len(page) {
			return fmt.Errorf("the log %s is damaged: it is cut short", path)
		}
		meta, native := page[16:], binary.NativeEndian
		sum := fnv.New64a()
		sum.Write(meta[:56])
		if native.Uint64(meta[56:]) != sum.Sum64() {
			continue // use the other copy; if neither is valid, bolt returns an error
		}
		pageSize = int64(native.Uint32(meta[8:]))
		if id := native.Uint64(meta[48:]); id >= transaction {
			pages, transaction = int64(native.Uint64(meta[40:])), id
		}
	}
	if size := info.Size(); size/max(pageSize, 1) < pages {
		return fmt.Errorf("the log %s is damaged: it is cut to %d bytes", path, size)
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
			*err = fmt.Errorf("the log %s is damaged: %v", path, p)
		}
	}
}

// logSummary holds what the entries of a log say about the controls.
type logSummary struct {
	members []raft.Server // in the newest configuration; nil if there is none
	servers []loggedServer
}

func (f *logSummary) addCommand(seal *sealer, index uint64, data []byte) error {
	c, err := seal.decodeCommand(data)
	if err != nil {
		return err
	}
	if put := c.GetPutServer(); put != nil {
		if server, err := serverFrom(put.GetServer()); err == nil { // an invalid record will be refused when it is applied
			f.servers = append(f.servers, loggedServer{index, server})
		}
	}
	return nil
}

// checkLog reads every entry after the snapshot, because raft panics on a missing or damaged one.
func checkLog(log *raftboltdb.BoltStore, seal *sealer, path string, snapshot uint64) (found logSummary, err error) {
	defer recoverCorruption(path, &err)()
	first, err := log.FirstIndex()
	if err != nil {
		return found, fmt.Errorf("read the log %s: %w", path, err)
	}
	last, err := log.LastIndex()
	if err != nil {
		return found, fmt.Errorf("read the log %s: %w", path, err)
	}
	if last <= snapshot && snapshot > 0 {
		return found, nil
	}
	if last == 0 && snapshot == 0 {
		return found, nil // the control was admitted and has received nothing yet
	}
	if first > snapshot+1 || first == 0 {
		return found, fmt.Errorf("the log %s begins at entry %d, but the newest readable snapshot ends at %d: the entries between them are lost; restore a backup", path, first, snapshot)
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
			return found, fmt.Errorf("entry %d of the log %s cannot be read: %w", i, path, err)
		}
	}
	return found, nil
}

// restoreNewest loads the newest snapshot, if there is one. It returns the index of the snapshot's last entry and the
// servers at that time. It does not fall back to an older snapshot: that is correct only if the log still holds every
// entry since, and the operator should learn that the disk is damaged.
func restoreNewest(into *machine, snapshots raft.SnapshotStore) (uint64, []raft.Server, error) {
	all, err := snapshots.List()
	if err != nil {
		return 0, nil, fmt.Errorf("list the snapshots: %w", err)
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
		return 0, nil, fmt.Errorf("the snapshot %s cannot be read: %w", newest.ID, err)
	case err != nil:
		return 0, nil, fmt.Errorf("the snapshot %s cannot be read: %w; move it away to continue from the previous one", newest.ID, err)
	}
	into.mu.Lock()
	defer into.mu.Unlock()
	into.applied = newest.Index
	return newest.Index, newest.Configuration.Servers, nil
}
