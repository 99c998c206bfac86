package store

import "github.com/hashicorp/raft"

// volatileLog is the log of a store with [Options.Volatile]. It drops the content of commands. raft
// reads them back only for a follower, after a restart, or after a failed write has ended its term.
type volatileLog struct{ *raft.InmemStore }

// StoreLogs implements raft.LogStore.
func (l volatileLog) StoreLogs(entries []*raft.Log) error {
	kept := make([]*raft.Log, len(entries))
	for i, entry := range entries {
		kept[i] = new(*entry)
		if entry.Type == raft.LogCommand {
			kept[i].Data = nil
		}
	}
	return l.InmemStore.StoreLogs(kept)
}

// Close implements io.Closer.
func (volatileLog) Close() error { return nil }

// loadVolatile creates an empty log with this replica as the only member.
func (r *Replica) loadVolatile() (members []raft.Server, err error) {
	log := volatileLog{raft.NewInmemStore()}
	r.id = r.options.Name
	r.snapshots = raft.NewDiscardSnapshotStore()
	r.storage = newStorage(log, r.options)
	r.machine.onBroken = r.options.OnBroken
	return []raft.Server{{ID: raft.ServerID(r.id)}}, bootstrap(log, r.id, r.snapshots)
}
