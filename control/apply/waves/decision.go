package waves

import (
	"fmt"
	"time"
)

// Size is a wave size, as a number or a percentage of nodes.
type Size struct {
	Number  int
	Percent bool
}

// Of returns the number of nodes that serve the new revision in this wave. Percentages are rounded up.
func (s Size) Of(nodes int) int {
	n := s.Number
	if s.Percent {
		n = (nodes*s.Number + 99) / 100
	}
	return min(max(n, 1), nodes)
}

// Policy holds the settings of a wave rollout. A final wave updates all remaining nodes.
type Policy struct {
	Sizes []Size
	// MaxWait is the maximum duration of a wave that has too little traffic for a comparison.
	MaxWait time.Duration
	// StopOnLowTraffic rolls back after MaxWait instead of continuing with the next wave.
	StopOnLowTraffic bool
}

// Progress converts a 1-based position in Sizes to a wave number, and returns the total number of waves for
// the given node count. Sizes that add no nodes are skipped. In the last wave, all nodes commit the revision.
func (w Policy) Progress(position, nodes int) (wave, total int) {
	reached := 0
	for i, s := range w.Sizes {
		size := s.Of(nodes)
		if i+1 != position && (size <= reached || size >= nodes) {
			continue
		}
		reached = size
		if total++; i < position {
			wave = total
		}
		if size >= nodes {
			return wave, total
		}
	}
	return wave, total + 1
}

// Health is a node's state during a wave rollout.
type Health uint8

const (
	// Updating nodes are connected but do not yet serve their assigned revision.
	Updating Health = iota
	// Serving nodes serve their assigned revision.
	Serving
	// Reconnecting nodes disconnected recently and may reconnect.
	Reconnecting
	// Failed nodes rejected their revision, crashed, or did not reconnect.
	Failed
	// Excluded nodes are stopped, draining, or allowed to fail. The rollout does not wait for them.
	Excluded
)

// Member is a node in a wave rollout.
type Member struct {
	Name string
	// New is set if the node should serve the new revision.
	New    bool
	Health Health
	// Note briefly explains a failure.
	Note string
}

// Verdict is the result of comparing the updated nodes with the nodes on the old revision.
type Verdict uint8

const (
	// Inconclusive means that there was too little traffic to compare the nodes.
	Inconclusive Verdict = iota
	NotWorse
	Worse
)

// Snapshot is the state of a wave rollout.
type Snapshot struct {
	// Wave is the current wave's 1-based position in Sizes, or zero before any node has the revision.
	Wave int
	// Members lists all registered nodes in update order.
	Members []Member
	// Elapsed is the time since the wave began.
	Elapsed time.Duration
	Paused  bool
	// Verdict applies to the current wave. Finding describes the regression or, if none was found, which routes
	// had enough traffic to be compared.
	Verdict Verdict
	Finding string
}

// Action is the next step of a wave rollout.
type Action uint8

const (
	// Wait does nothing until the next snapshot.
	Wait Action = iota
	// Expand starts the next wave.
	Expand
	// Complete activates the revision on all nodes.
	Complete
	// RollBack returns all nodes to the active revision.
	RollBack
)

// Decision is an Action with its parameters.
type Decision struct {
	Action Action
	// Wave and Nodes are set for Expand: the next wave's position in Sizes, and the nodes that it adds.
	Wave  int
	Nodes []string
	// Reason explains the action: the pending condition for Wait, the comparison's coverage for Expand and
	// Complete, or the cause for RollBack.
	Reason string
}

const (
	// minWaveDuration is the minimum wave duration. It lets crashes surface before more nodes receive the revision.
	minWaveDuration = 3 * time.Second
	// typicalWaveDuration is the time that a wave's comparison typically needs to reach a verdict under heavy
	// traffic.
	typicalWaveDuration = 30 * time.Second
	// activationTimeout is the timeout for a node to activate its wave's revision.
	activationTimeout = time.Minute
)

// Next decides the next action of a wave rollout in state m.
func (w Policy) Next(m Snapshot) Decision {
	for _, n := range m.Members {
		if n.New && n.Health == Failed {
			return Decision{Action: RollBack, Reason: fmt.Sprintf("node %s %s", n.Name, n.Note)}
		}
	}
	switch {
	case m.Verdict == Worse:
		return Decision{Action: RollBack, Reason: m.Finding}
	case m.Paused:
		return Decision{Reason: "rollout is paused"}
	}
	for _, n := range m.Members {
		switch {
		case n.Health == Reconnecting, n.New && n.Health == Updating && m.Elapsed < activationTimeout:
			return Decision{Reason: "waiting for node " + n.Name}
		case n.New && n.Health == Updating:
			return Decision{
				Action: RollBack,
				Reason: fmt.Sprintf("node %s did not serve the revision within %s", n.Name, activationTimeout),
			}
		}
	}
	switch {
	case m.Available() == 0:
		return Decision{Reason: "no node is connected"}
	case m.count(true) == 0: // first wave, or this wave's nodes were stopped and need replacing
		return w.expand(m)
	case m.Elapsed < minWaveDuration, m.Verdict == Inconclusive && m.Elapsed < min(typicalWaveDuration, w.MaxWait):
		return Decision{Reason: "comparing the nodes" + m.details()}
	case m.Verdict == Inconclusive && m.Elapsed < w.MaxWait:
		next := "the next wave begins"
		if w.StopOnLowTraffic {
			next = "the nodes roll back to the old revision"
		}
		return Decision{Reason: fmt.Sprintf("waiting up to %s for more traffic, then %s%s", w.MaxWait, next, m.details())}
	case m.Verdict == Inconclusive && w.StopOnLowTraffic:
		return Decision{
			Action: RollBack,
			Reason: fmt.Sprintf("too little traffic within %s to compare the nodes%s", w.MaxWait, m.details()),
		}
	}
	d := w.expand(m)
	d.Reason = m.Finding
	return d
}

// details formats the finding as a trailing clause.
func (m Snapshot) details() string {
	if m.Finding == "" {
		return ""
	}
	return "; " + m.Finding
}

// expand starts the next wave that adds nodes.
func (w Policy) expand(m Snapshot) Decision {
	reached := m.count(true)
	available := m.Available()
	wave := m.Wave
	if reached == 0 {
		wave = max(wave-1, 0)
	}
	for ; wave < len(w.Sizes); wave++ {
		size := w.Sizes[wave].Of(available)
		if size >= available {
			break
		}
		if size > reached {
			return Decision{Action: Expand, Wave: wave + 1, Nodes: m.next(size - reached)}
		}
	}
	return Decision{Action: Complete}
}

// Available returns the number of nodes in the Serving state. Wave sizes are based on this count.
func (m Snapshot) Available() int { return m.count(true) + m.count(false) }

// count returns the number of nodes serving the new revision if new is true, or the old revision otherwise.
func (m Snapshot) count(new bool) (n int) {
	for _, node := range m.Members {
		if node.New == new && node.Health == Serving {
			n++
		}
	}
	return n
}

// next returns the names of up to n serving nodes that have not yet been assigned the new revision.
func (m Snapshot) next(n int) (names []string) {
	for _, node := range m.Members {
		if !node.New && node.Health == Serving && len(names) < n {
			names = append(names, node.Name)
		}
	}
	return names
}
