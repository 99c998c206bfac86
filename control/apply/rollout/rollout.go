// Package rollout decides how a new bundle reaches the nodes. First, every connected node prepares the
// bundle. It is committed only if all of them succeed; a single rejection aborts the rollout before any node
// has changed.
//
// The package is a pure state machine with no connections, clock or goroutines. The caller reports node
// states ([Rollout.Observe]) and phase timeouts ([Rollout.Expire]), and executes the step returned by
// [Rollout.Next]. A Rollout is not safe for concurrent use.
package rollout

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// State is a node's state in the rollout.
type State uint8

// Node states. The rollout waits only for Offered and Prepared nodes.
const (
	// Offered means that the bundle is being sent or prepared.
	Offered State = iota
	// Prepared means that the node has prepared the bundle and is ready to commit it.
	Prepared
	// Committed means that the node serves the bundle.
	Committed
	// Refused means that the node cannot serve the bundle.
	Refused
	// Disconnected means that the node has no stream. It receives the newest bundle when it reconnects.
	Disconnected
	// TimedOut means that the node did not respond before the phase timeout.
	TimedOut
	// Skipped means that the node rejected the bundle or timed out, but the caller marked it as skippable.
	Skipped
	// Stopping means that the node is shutting down and accepts no more bundles.
	Stopping
)

// Step is the caller's next action.
type Step uint8

const (
	// Wait means that more observations are needed.
	Wait Step = iota
	// Commit means that every connected node has prepared the bundle. The caller should store the revision,
	// instruct the nodes to commit it, and call [Rollout.BeginCommit].
	Commit
	// Abort means that a node rejected the bundle or timed out, or that all nodes disconnected. No node has
	// changed; the caller should withdraw the bundle.
	Abort
	// Finished means that every node has committed or left the rollout.
	Finished
)

// Rollout tracks the delivery of one bundle to the nodes that were connected when it started.
type Rollout struct {
	nodes      map[string]*node
	committing bool
}

type node struct {
	state   State
	note    string
	maySkip bool // a rejection or timeout does not abort the rollout
	// excuse, if set, replaces the reason for a rejection, which then does not abort the rollout.
	excuse string
}

// New starts a rollout to the named nodes. Nodes in skip do not delay it. If names is empty, Next immediately
// returns Commit.
func New(names, skip []string) *Rollout {
	r := &Rollout{nodes: make(map[string]*node, len(names))}
	for _, name := range names {
		r.nodes[name] = &node{maySkip: slices.Contains(skip, name)}
	}
	return r
}

// Excuse makes the rollout skip a node if it rejects the bundle, and report note instead of the node's reason.
// The rollout still waits for the node's response, and aborts unless another node prepares the bundle.
func (r *Rollout) Excuse(name, note string) {
	if n := r.nodes[name]; n != nil {
		n.excuse = note
	}
}

// Observe records a node's state and reports whether it changed. It ignores nodes outside the rollout and
// stale states.
func (r *Rollout) Observe(name string, state State, note string) bool {
	n, ok := r.nodes[name]
	if ok && n.excuse != "" && state == Refused {
		state, note = Skipped, n.excuse
	}
	if ok && n.maySkip && (state == Refused || state == TimedOut) {
		state = Skipped
	}
	if !ok || n.state == state || !r.canFollow(n.state, state) {
		return false
	}
	n.state, n.note = state, note
	return true
}

// canFollow reports whether a node's state transition is valid. A disconnected node may reconnect and commit. A
// rejection or timeout in the prepare phase is final.
func (r *Rollout) canFollow(from, to State) bool {
	switch from {
	case Offered:
		return true
	case Prepared:
		return to != Offered
	case Disconnected, TimedOut, Skipped:
		return r.committing && to == Committed
	default:
		return false
	}
}

// Next returns the rollout's next step.
func (r *Rollout) Next() Step {
	if r.committing {
		return r.nextCommitting()
	}
	waiting := false
	for _, n := range r.nodes {
		switch n.state {
		case Refused, TimedOut:
			return Abort
		case Offered:
			waiting = waiting || !n.maySkip
		}
	}
	switch {
	case waiting:
		return Wait
	case r.AllDisconnected(), r.onlyExcused() != "":
		return Abort
	}
	return Commit
}

// onlyExcused returns the name of an excused node that rejected the bundle if no node has prepared it, or "".
func (r *Rollout) onlyExcused() string {
	for _, name := range r.In(Skipped) {
		if n := r.nodes[name]; n.excuse != "" && !n.maySkip && len(r.In(Prepared)) == 0 {
			return name
		}
	}
	return ""
}

// AllDisconnected reports whether some nodes disconnected and none prepared the bundle, which suggests that
// the bundle crashed them.
func (r *Rollout) AllDisconnected() bool {
	return len(r.In(Disconnected)) > 0 && len(r.In(Prepared)) == 0
}

func (r *Rollout) nextCommitting() Step {
	for _, n := range r.nodes {
		if n.state == Prepared || n.state == Offered && !n.maySkip {
			return Wait
		}
	}
	return Finished
}

// BeginCommit starts the second phase, after the revision is stored. It returns the sorted skippable nodes
// that have not yet reported; they become Skipped unless they commit in time.
func (r *Rollout) BeginCommit() (skipped []string) {
	r.committing = true
	for _, name := range r.In(Offered) {
		if n := r.nodes[name]; n.maySkip {
			n.state = Skipped
			skipped = append(skipped, name)
		}
	}
	return skipped
}

// Expire ends a phase, marks unfinished nodes as TimedOut, and returns their sorted names.
func (r *Rollout) Expire() []string {
	var late []string
	for name, n := range r.nodes {
		if n.state == Offered || n.state == Prepared && r.committing {
			n.state, n.note = TimedOut, r.timeoutNote()
			if n.maySkip {
				n.state = Skipped
			}
			late = append(late, name)
		}
	}
	slices.Sort(late)
	return late
}

func (r *Rollout) timeoutNote() string {
	if r.committing {
		return "timed out activating the revision"
	}
	return "timed out preparing the revision"
}

// State returns a node's state and note.
func (r *Rollout) State(name string) (State, string) {
	n, ok := r.nodes[name]
	if !ok {
		return Disconnected, ""
	}
	return n.state, n.note
}

// Names returns the sorted names of all nodes in the rollout.
func (r *Rollout) Names() []string { return slices.Sorted(maps.Keys(r.nodes)) }

// In returns the sorted names of the nodes in the given state.
func (r *Rollout) In(state State) []string {
	var names []string
	for _, name := range r.Names() {
		if r.nodes[name].state == state {
			names = append(names, name)
		}
	}
	return names
}

// Complete reports whether every connected node serves the bundle, ignoring skippable nodes.
func (r *Rollout) Complete() bool {
	for _, n := range r.nodes {
		switch n.state {
		case Refused, TimedOut, Prepared:
			return false
		case Offered:
			if !n.maySkip {
				return false
			}
		}
	}
	return true
}

// Reason explains in one sentence why the rollout stopped or is incomplete, naming the nodes. It is empty if
// there is no problem.
func (r *Rollout) Reason() string {
	if !r.committing && r.AllDisconnected() {
		return "all nodes disconnected while preparing the revision, which may have crashed them"
	}
	var parts []string
	for _, state := range []State{Refused, TimedOut} {
		for _, name := range r.In(state) {
			if len(parts) == 3 {
				return strings.Join(parts, "; ") + "; and more"
			}
			parts = append(parts, fmt.Sprintf("node %s %s", name, describe(state, r.nodes[name].note)))
		}
	}
	if name := r.onlyExcused(); name != "" && parts == nil && !r.committing {
		return fmt.Sprintf("node %s %s", name, describe(Refused, r.nodes[name].note))
	}
	return strings.Join(parts, "; ")
}

func describe(state State, note string) string {
	if state == Refused {
		return "refuses it: " + note
	}
	return note
}
