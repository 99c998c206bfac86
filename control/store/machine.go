package store

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// machine is the raft state machine. raft calls Apply, Snapshot and Restore from one goroutine; the other
// methods are safe for concurrent use.
type machine struct {
	seal    *sealer
	archive *archive
	// onBroken, if non-nil, is called once, with mu held, when the log can no longer be applied.
	onBroken func(error)

	mu        sync.RWMutex // guards the fields below
	state     *state
	applied   uint64 // index of the last entry applied to state
	delivered uint64 // last index delivered since raft started; less than applied during a replay
	// loggedServers are the server records in log entries after the snapshot. At startup, replicas need these
	// addresses to find each other before they can agree on what is committed.
	loggedServers []loggedServer
	// moved holds address overrides by server ID. They are needed because server records cannot be updated
	// without a leader.
	moved   map[string]movedServer
	broken  error         // the error that stopped the log from being applied
	changed chan struct{} // closed at the next change

	// active mirrors state.active, for readers that must not wait for a write.
	active atomic.Pointer[Snapshot]
	// servers holds the known servers by ID. It is read without mu because raft resolves addresses on every
	// heartbeat, and applying a large entry can hold mu for longer than the heartbeat timeout.
	servers atomic.Pointer[map[string]Server]
}

func newMachine(seal *sealer, dir string) *machine {
	m := &machine{seal: seal, archive: &archive{dir, seal}, state: newState(), changed: make(chan struct{})}
	m.servers.Store(&map[string]Server{})
	return m
}

// Apply implements raft.FSM. It returns an error if the command is rejected, and nil otherwise.
func (m *machine) Apply(entry *raft.Log) any {
	c, err := m.seal.decodeCommand(entry.Data)
	defer m.archivePast() // runs after mu is released
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.broken != nil {
		return m.broken
	}
	m.delivered = entry.Index
	if entry.Index <= m.applied {
		return nil // replayed after raft was restarted on this state
	}
	m.applied = entry.Index
	if err != nil {
		return m.fail(fmt.Errorf("read log entry %d: %w", entry.Index, err))
	}
	m.state.used = max(m.state.used, c.GetVersion())
	err = m.state.apply(c)
	m.updateServers()
	if err != nil {
		if errors.As(err, new(*archiveError)) {
			return m.fail(fmt.Errorf("apply log entry %d: %w", entry.Index, err)) // other replicas may succeed
		}
		return refused{err}
	}
	m.publish()
	return nil
}

// fail records that no further entries can be applied. The caller holds mu.
func (m *machine) fail(err error) error {
	m.broken = err
	if m.onBroken != nil {
		m.onBroken(err)
	}
	return err
}

// archivePast moves past revisions from the heap to archive files. Only raft's goroutine replaces past
// revisions, so the files can be written without holding mu and blocking readers.
func (m *machine) archivePast() {
	m.mu.RLock()
	s := m.state
	m.mu.RUnlock()
	past := m.archive.putAll(s.past)
	m.mu.Lock()
	defer m.mu.Unlock()
	s.past = past
}

// refused wraps the error for a well-formed command that the state rejected.
type refused struct{ error }

func (r refused) Unwrap() error { return r.error }

// RefusedError returns the error for a command that another replica rejected.
func RefusedError(reason string) error { return refused{errors.New(reason)} }

// IsRefused reports whether a write was rejected permanently, so that retrying is pointless.
func IsRefused(err error) bool {
	var r refused
	return errors.As(err, &r)
}

// publish makes the new state visible to readers and signals the change. The caller holds mu.
func (m *machine) publish() {
	v := m.state.active
	if current := m.active.Load(); v != nil && (current == nil || current.Bundle != v.bundle || current.Release != v.Release) {
		next := &Snapshot{Revision: v.Revision, Bundle: v.bundle, Document: v.document}
		next.Active = true
		m.active.Store(next)
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

// Snapshot implements raft.FSM. It is cheap because the state's values are copy-on-write.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.broken != nil {
		return nil, m.broken
	}
	if m.delivered != 0 && m.delivered < m.applied {
		// A snapshot taken now would get the wrong index.
		return nil, errors.New("raft is still replaying applied entries")
	}
	c := m.state.capture()
	c.seal = m.seal
	return c, nil
}

// Restore implements raft.FSM. On error, the state is unchanged.
func (m *machine) Restore(from io.ReadCloser) error {
	plain, err := m.seal.newReader(from)
	if err != nil {
		return err
	}
	s, err := readSnapshot(plain, m.archive)
	m.mu.Lock()
	defer m.mu.Unlock()
	if errors.Is(err, errTooNew) && m.broken == nil {
		return m.fail(fmt.Errorf("cannot read the leader's snapshot: %w", err))
	}
	if err != nil {
		return err
	}
	m.state, m.broken = s, nil
	if s.active == nil {
		m.active.Store(nil)
	}
	m.updateServers()
	m.publish()
	return nil
}

// loggedServer is a server record from a log entry that may be uncommitted.
type loggedServer struct {
	index  uint64
	server Server
}

// movedServer overrides the addresses in a server record until that record changes.
type movedServer struct {
	record, current Server
	announced       time.Time
}

// movedLifetime is how long an override outlasts the announcements, which repeat every few seconds.
// A server that returns to the address in its record announces nothing.
const movedLifetime = 10 * time.Second

// updateServers recomputes m.servers. It must be called after any change to the records, m.applied or
// m.moved, and before the change is signaled. The caller holds mu.
func (m *machine) updateServers() {
	known := maps.Clone(m.recordedServers())
	for id, moved := range m.moved {
		if known[id] == moved.record {
			known[id] = moved.current
		} else {
			delete(m.moved, id) // the record may change back
		}
	}
	m.servers.Store(&known)
}

// setLoggedServers sets the server records found after the snapshot, in log order.
func (m *machine) setLoggedServers(found []loggedServer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.loggedServers = found
	m.updateServers()
}

// recordedServers returns the server records without overrides. The caller holds mu.
func (m *machine) recordedServers() map[string]Server {
	if len(m.loggedServers) == 0 || m.applied >= m.loggedServers[len(m.loggedServers)-1].index {
		return m.state.servers
	}
	known := maps.Clone(m.state.servers)
	for _, seen := range m.loggedServers {
		if seen.index > m.applied {
			known[seen.server.ID] = seen.server
		}
	}
	return known
}

// setMoved overrides the stored record of a known server with current, after the server has changed its address.
func (m *machine) setMoved(current Server) {
	m.mu.Lock()
	record, known := m.recordedServers()[current.ID]
	updated := known && m.moved[current.ID].current != current
	if known {
		if m.moved == nil {
			m.moved = map[string]movedServer{}
		}
		m.moved[current.ID] = movedServer{record, current, time.Now()}
		m.updateServers()
	}
	m.mu.Unlock()
	if updated {
		m.notify()
	}
}

// expireMoved removes the overrides that are no longer announced.
func (m *machine) expireMoved() {
	m.mu.Lock()
	before := len(m.moved)
	maps.DeleteFunc(m.moved, func(_ string, s movedServer) bool { return time.Since(s.announced) > movedLifetime })
	expired := len(m.moved) < before
	if expired {
		m.updateServers()
	}
	m.mu.Unlock()
	if expired {
		m.notify()
	}
}

// server returns the server with the given ID. It never blocks.
func (m *machine) server(id string) (Server, bool) {
	server, ok := (*m.servers.Load())[id]
	return server, ok
}

// resetDelivered resets the index of the last entry delivered by raft. It must be called before raft restarts on
// the current state.
func (m *machine) resetDelivered() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.delivered = 0
}

// notify signals a change outside the state, such as a new leader.
func (m *machine) notify() {
	m.mu.Lock()
	defer m.mu.Unlock()
	close(m.changed)
	m.changed = make(chan struct{})
}

// hasBody reports whether the state holds the resource body with hash h. The result is valid until another
// revision becomes active.
func (m *machine) hasBody(h sum) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.bodies[h] != nil
}

func (m *machine) err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.broken
}

func (m *machine) usedVersion() uint32 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.used
}

func (m *machine) appliedIndex() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.applied
}

// nextChange returns a channel that is closed at the next change.
func (m *machine) nextChange() <-chan struct{} {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.changed
}
