package access

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/control/access/audit"
	"github.com/pyserve/pyserve/control/access/keyring"
	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/nodes"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/replication"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// KeyStatus is the state of one of the cluster's keys. Keys are named as by [keyring.KeyID].
type KeyStatus struct {
	// Key is in use. Old is the key that it replaces, and New the one that will replace it; empty: none.
	Key, Old, New string
	Stage         keyring.Stage
	// Since is zero for the first key of the cluster.
	Since time.Time
	// PendingNodes and PendingControls have not applied the current step, for which the next one waits. DisconnectedNodes
	// receive the keys when they reconnect. Keys that only controls have list no nodes.
	PendingNodes, PendingControls, DisconnectedNodes []string
}

// keyRotation is the part that the rotations of all keys have in common. The leader stores the next step when every member has
// applied the last one, so a new leader continues where the previous one stopped. How a member applies a step depends on the key.
type keyRotation struct {
	options    Options
	store      *store.Store
	fleet      *fleet.Fleet
	leadership *replication.Leadership
	presence   *nodes.Presence
	journal    *journal.Journal

	file    string // that has the key, in events; empty: each control reports the end of the rotation itself
	name    string // of the key, in messages
	method  string // of the audit entries of the steps
	failure error  // wrapped by the errors of Rotate and Cancel, if the key cannot be changed now

	// first returns the keys of the cluster while stored returns nil. replace replaces the stored ones.
	first   func() [][]byte
	stored  func() *keyring.Ring
	replace func(ctx context.Context, next keyring.Ring, replaced *keyring.Ring) error
	// public returns the part of a key that members report and operators see the hash of. Nil: the key itself.
	public func(key []byte) []byte
	// apply updates this control to the stored keys. Nil: another goroutine does.
	apply func() error
	// What this control, a follower and a node report. ofNode is nil if nodes do not have the key.
	ofControl  func() []byte
	ofFollower func(fleet.Follower) []byte
	ofNode     func(*fleetv1.Status) []byte

	lastError string // used only by the goroutine that calls logOnce
}

func newKeyRotation(o Options) keyRotation {
	return keyRotation{options: o, store: o.Store, fleet: o.Fleet, leadership: o.Leadership, presence: o.Presence, journal: o.Journal}
}

// logOnce logs err unless the previous attempt failed in the same way.
func (r *keyRotation) logOnce(message string, err error) {
	if err == nil {
		r.lastError = ""
	} else if err.Error() != r.lastError {
		r.lastError = err.Error()
		r.options.Logger.Error(message, "error", err)
	}
}

// reconnectGrace is how long a rotation waits for a node whose stream has ended. The node may still use its old
// keys and reconnect: a broken connection takes up to 15 s to be noticed, and the node's next attempt up to 5 s more.
const reconnectGrace = 30 * time.Second

// ring returns the keys that every member should have.
func (r *keyRotation) ring() keyring.Ring {
	if stored := r.stored(); stored != nil {
		return *stored
	}
	return keyring.Ring{Keys: r.first()}
}

// published returns a ring as members report it.
func (r *keyRotation) published(ring keyring.Ring) keyring.Ring {
	if r.public == nil {
		return ring
	}
	keys := make([][]byte, len(ring.Keys))
	for i, key := range ring.Keys {
		keys[i] = r.public(key)
	}
	ring.Keys = keys
	return ring
}

func (r *keyRotation) keyID(key []byte) string {
	return keyring.KeyID(r.published(keyring.Ring{Keys: [][]byte{key}}).Keys[0])
}

// pending returns the members that have not applied a ring, and those that get it when they return.
func (r *keyRotation) pending(ring keyring.Ring) (pending, away []keyring.Member) {
	return r.published(ring).Pending(r.members())
}

// Status returns the state of the rotation.
func (r *keyRotation) Status() KeyStatus { return r.statusOf(r.ring()) }

// statusOf returns the state of the rotation at a step. A command reports the step that it stored, because the next steps
// may follow before it returns.
func (r *keyRotation) statusOf(ring keyring.Ring) KeyStatus {
	s := KeyStatus{Key: r.keyID(ring.Keys[0]), Stage: ring.Stage, Since: ring.Since}
	switch ring.Stage {
	case keyring.Install:
		s.New = r.keyID(ring.Keys[len(ring.Keys)-1])
	case keyring.Use:
		s.Old = r.keyID(ring.Keys[1])
	}
	pending, away := r.pending(ring)
	for _, m := range pending {
		if m.Control {
			s.PendingControls = append(s.PendingControls, m.Name)
		} else {
			s.PendingNodes = append(s.PendingNodes, m.Name)
		}
	}
	for _, m := range away {
		s.DisconnectedNodes = append(s.DisconnectedNodes, m.Name)
	}
	for _, names := range [][]string{s.PendingNodes, s.PendingControls, s.DisconnectedNodes} {
		slices.Sort(names)
	}
	return s
}

// members returns all controls, and the registered nodes if they have the key, with the keys that they report.
func (r *keyRotation) members() []keyring.Member {
	members := []keyring.Member{{Name: r.options.Name, Control: true, Connected: true, Digest: r.ofControl()}}
	for _, other := range r.store.Replica.OtherServers() {
		m := keyring.Member{Name: other.Name, Control: true}
		for _, f := range r.fleet.Followers() {
			if f.ID == other.ID {
				m.Connected, m.Digest = f.Complete, r.ofFollower(f)
			}
		}
		members = append(members, m)
	}
	if r.ofNode == nil {
		return members
	}
	known := map[string]fleet.Node{}
	for _, node := range r.fleet.Nodes() {
		known[node.Name] = node
	}
	now := r.options.Now()
	for _, registered := range r.store.Nodes() {
		node, seen := known[registered.Name]
		since := node.Since
		if !seen {
			since = r.leadership.LeaderSince()
		}
		members = append(members, keyring.Member{
			Name: registered.Name, Connected: node.Connected, Digest: r.ofNode(node.Status),
			RecentlyConnected: !node.Left && !registered.Left && now.Sub(since) < reconnectGrace,
		})
	}
	return members
}

// unavailable returns the controls that have not reported which keys they use.
func (r *keyRotation) unavailable() (names []string) {
	for _, m := range r.members() {
		if m.Control && (!m.Connected || m.Digest == nil) {
			names = append(names, m.Name)
		}
	}
	return names
}

// reportTime is how long a control that has just started may need to report its keys.
const reportTime = 3 * time.Second

// awaitControls waits, for a limited time, until every control has reported its keys.
func (r *keyRotation) awaitControls(ctx context.Context) error {
	missing := func() bool { return len(r.unavailable()) > 0 }
	if err := r.presence.Await(ctx, max(reportTime, r.presence.ControlWait()), missing); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return nil
}

// Rotate creates a new key and begins to distribute it. running reports that a rotation is already under way; then nothing is
// changed. It fails with the key's error, such as [ErrGossipKey], if a control is disconnected or too old to rotate keys.
func (r *keyRotation) Rotate(ctx context.Context) (status KeyStatus, running bool, err error) {
	if err := r.awaitControls(ctx); err != nil {
		return status, false, err
	}
	if err := r.leadership.Confirm(ctx); err != nil {
		return status, false, fmt.Errorf("nothing was changed: %w", err)
	}
	status, running, err = r.begin(ctx)
	if running || err != nil {
		return status, running, err
	}
	if err := r.apply(); err != nil {
		return status, false, fmt.Errorf("the rotation has begun and waits for this control, which tries again: %w", err)
	}
	return status, false, nil
}

// begin creates a new key and begins to distribute it. running reports that a rotation is already under way; then nothing is
// changed. This control has confirmed that it leads.
func (r *keyRotation) begin(ctx context.Context) (status KeyStatus, running bool, err error) {
	stored, fresh := r.stored(), make([]byte, keyring.KeyBytes)
	rand.Read(fresh)
	next, err := r.ring().Begin(fresh, r.options.Now())
	if errors.Is(err, keyring.ErrInProgress) {
		return r.watchRunning(ctx)
	}
	if err != nil {
		return status, false, fmt.Errorf("%w: %w", r.failure, err)
	}
	audit.Describe(ctx, "new key %s is distributed", r.keyID(fresh))
	if names := r.unavailable(); len(names) > 0 {
		return status, false, fmt.Errorf("%w: these controls are disconnected, or too old to rotate keys: %s; start or upgrade them, or remove them with pyservectl control remove",
			r.failure, strings.Join(names, ", "))
	}
	err = r.replace(ctx, next, stored)
	if errors.Is(err, store.ErrConflict) {
		return r.watchRunning(ctx)
	}
	if err != nil {
		return status, false, err
	}
	return r.statusOf(next), false, nil
}

func (r *keyRotation) watchRunning(ctx context.Context) (KeyStatus, bool, error) {
	audit.SetOutcome(ctx, "a rotation is already in progress")
	return r.Status(), true, nil
}

// Cancel withdraws a new key that is not used yet, for example because a node must keep a version that cannot apply it. Each
// member drops the key when the change reaches it. It fails with the key's error, such as [ErrGossipKey], if there is no such key.
func (r *keyRotation) Cancel(ctx context.Context) (KeyStatus, error) {
	if err := r.leadership.Confirm(ctx); err != nil {
		return KeyStatus{}, fmt.Errorf("nothing was changed: %w", err)
	}
	stored, ring := r.stored(), r.ring()
	next, err := ring.Cancel(r.options.Now())
	if err != nil {
		return KeyStatus{}, fmt.Errorf("%w: there is no new %s that is not used yet", r.failure, r.name)
	}
	audit.Describe(ctx, "new key %s is withdrawn", r.keyID(ring.Keys[len(ring.Keys)-1]))
	err = r.replace(ctx, next, stored)
	if errors.Is(err, store.ErrConflict) {
		return KeyStatus{}, fmt.Errorf("%w: all members have the new key now, and begin to use it", r.failure)
	}
	if err != nil {
		return KeyStatus{}, err
	}
	if r.apply != nil {
		if err := r.apply(); err != nil {
			return r.statusOf(next), fmt.Errorf("the new key is withdrawn, but not yet on this control, which tries again: %w", err)
		}
	}
	return r.statusOf(next), nil
}

const (
	// rotationInterval is how often the leader checks whether a disconnected node's grace period is over.
	rotationInterval = time.Second
	// rotationTimeout bounds the write of a step.
	rotationTimeout = 5 * time.Second
)

// run calls advance after each change of the store or the fleet, until ctx ends. It has its own goroutine, because a write blocks
// while most controls are unreachable.
func (r *keyRotation) run(ctx context.Context, advance func(context.Context)) {
	fleetChanged, stop := r.fleet.Watch()
	defer stop()
	ticker := time.NewTicker(rotationInterval)
	defer ticker.Stop()
	for {
		changed := r.store.Changed()
		advance(ctx)
		select {
		case <-changed:
		case <-fleetChanged:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// completed returns the stored ring if a rotation is in progress, this control leads, and every member has applied the last
// step. Otherwise it returns nil.
func (r *keyRotation) completed() *keyring.Ring {
	stored := r.stored()
	if stored == nil || stored.Stage == keyring.Settled || !r.store.IsLeader() {
		return nil
	}
	if pending, _ := r.pending(*stored); len(pending) > 0 {
		return nil
	}
	return stored
}

// advance stores the step after ring, which every member has applied. It reports whether it did.
func (r *keyRotation) advance(ctx context.Context, ring *keyring.Ring) bool {
	next, _ := ring.Next(r.options.Now())
	step := fmt.Sprintf("key %s is in use", r.keyID(next.Keys[0]))
	if next.Stage == keyring.Settled {
		step = fmt.Sprintf("key %s is removed", r.keyID(ring.Keys[1]))
	}
	attempt, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	attempt, _ = audit.Begin(attempt, r.options.Name, "control", "", r.method)
	audit.Describe(attempt, "%s", step)
	err := r.replace(attempt, next, ring)
	switch {
	case err == nil:
		r.options.Logger.Info("the rotation of a key took a step", "rotation", r.name, "step", step)
		if next.Stage == keyring.Settled && r.file != "" {
			r.journal.Add(journal.KeyRotated, r.file, fmt.Sprintf("key %s has replaced key %s", r.keyID(next.Keys[0]), r.keyID(ring.Keys[1])))
		}
	case errors.Is(err, store.ErrConflict) || ctx.Err() != nil:
	default:
		r.options.Logger.Warn("cannot take the next step of the rotation of a key; trying again", "rotation", r.name, "error", err)
	}
	return err == nil
}
