package waves

import (
	"fmt"
	"time"
)

// Size is the size of a wave: a number of nodes or a share of them.
type Size struct {
	Number  int
	Percent bool
}

// Of returns how many of the nodes serve the new revision in this wave. A share is rounded up.
func (s Size) Of(nodes int) int {
	n := s.Number
	if s.Percent {
		n = (nodes*s.Number + 99) / 100
	}
	return min(max(n, 1), nodes)
}

// Policy are the settings of a rollout in waves. After the last size, all nodes follow.
type Policy struct {
	Sizes []Size
	// MaxWait bounds a wave with too little traffic to compare the nodes.
	MaxWait time.Duration
	// StopOnLowTraffic ends the rollout after MaxWait. Otherwise it continues with the next wave.
	StopOnLowTraffic bool
}

// Progress converts a position in Sizes, starting at 1, to the number of its wave, and returns the number of waves for
// this many nodes. Sizes that add no node are skipped. The last wave is the one in which all nodes commit the revision.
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

// Health is what is known about a node during a rollout in waves.
type Health uint8

const (
	// Updating: the node is connected, and does not serve its revision yet.
	Updating Health = iota
	// Serving: the node serves its revision.
	Serving
	// Reconnecting: the connection was lost a moment ago, and the node may return.
	Reconnecting
	// Failed: the node refuses its revision, has crashed, or did not return.
	Failed
	// Excluded: the node was stopped or is draining, or the user has allowed it to fail. The rollout does not wait for it.
	Excluded
)

// Member is a node of a rollout in waves.
type Member struct {
	Name string
	// New is set if the node should serve the new revision.
	New    bool
	Health Health
	// Note says in a few words why the node has failed.
	Note string
}

// Verdict is the result of comparing the nodes with the new revision to the others.
type Verdict uint8

const (
	// Inconclusive: there was too little traffic to compare them.
	Inconclusive Verdict = iota
	// NotWorse: the new revision is not worse.
	NotWorse
	// Worse: the new revision is worse.
	Worse
)

// Snapshot is the state of a rollout in waves.
type Snapshot struct {
	// Wave is the position of the current wave in Sizes, starting at 1; 0: no node has received the revision yet.
	Wave int
	// Members are all registered nodes, in the order in which they receive the revision.
	Members []Member
	// Elapsed is the time since the wave began.
	Elapsed time.Duration
	Paused  bool
	// Verdict is about the time since the wave began. Finding names what is worse, with figures, or what was compared.
	Verdict Verdict
	Finding string
}

// Action is what a rollout in waves does next.
type Action uint8

const (
	// Wait: wait for the next moment.
	Wait Action = iota
	// Expand: the next wave begins.
	Expand
	// Complete: the revision becomes the active one, and all nodes commit it.
	Complete
	// RollBack: all nodes go back to the active revision.
	RollBack
)

// Decision is the next action of a rollout in waves.
type Decision struct {
	Action Action
	// Wave and Nodes are for Widen: the position of the next wave in Sizes, and the nodes that it adds.
	Wave  int
	Nodes []string
	// Reason says what Hold waits for, what was compared before Widen or Complete, or why the nodes return.
	Reason string
}

const (
	// shortestWave lets a crash become visible before more nodes receive the revision.
	shortestWave = 3 * time.Second
	// usualWave is how long a comparison takes with much traffic.
	usualWave = 30 * time.Second
	// followTime is how long a node may need to serve the revision of its wave.
	followTime = time.Minute
)

// Next returns the next action.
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
		return Decision{Reason: "it is paused"}
	}
	for _, n := range m.Members {
		switch {
		case n.Health == Reconnecting, n.New && n.Health == Updating && m.Elapsed < followTime:
			return Decision{Reason: "waiting for node " + n.Name}
		case n.New && n.Health == Updating:
			return Decision{Action: RollBack, Reason: fmt.Sprintf("node %s did not serve the revision within %s", n.Name, followTime)}
		}
	}
	switch {
	case m.Available() == 0:
		return Decision{Reason: "no node is connected"}
	case m.count(true) == 0: // the first wave, or the nodes of this one were stopped: others take their place
		return w.expand(m)
	case m.Elapsed < shortestWave, m.Verdict == Inconclusive && m.Elapsed < min(usualWave, w.MaxWait):
		return Decision{Reason: "comparing the nodes" + m.details()}
	case m.Verdict == Inconclusive && m.Elapsed < w.MaxWait:
		next := "the next wave begins"
		if w.StopOnLowTraffic {
			next = "the nodes return to the old revision"
		}
		return Decision{Reason: fmt.Sprintf("waiting up to %s for more traffic, then %s%s", w.MaxWait, next, m.details())}
	case m.Verdict == Inconclusive && w.StopOnLowTraffic:
		return Decision{Action: RollBack, Reason: fmt.Sprintf("there was too little traffic within %s to compare the nodes%s", w.MaxWait, m.details())}
	}
	d := w.expand(m)
	d.Reason = m.Finding
	return d
}

// details returns the finding as a further clause.
func (m Snapshot) details() string {
	if m.Finding == "" {
		return ""
	}
	return "; " + m.Finding
}

// expand begins the next wave that has more nodes than the current one.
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

// Available returns the number of nodes that the sizes of waves refer to.
func (m Snapshot) Available() int { return m.count(true) + m.count(false) }

// count returns how many nodes serve the new revision, or the old one.
func (m Snapshot) count(new bool) (n int) {
	for _, node := range m.Members {
		if node.New == new && node.Health == Serving {
			n++
		}
	}
	return n
}

// next returns the next n nodes that can receive the new revision.
func (m Snapshot) next(n int) (names []string) {
	for _, node := range m.Members {
		if !node.New && node.Health == Serving && len(names) < n {
			names = append(names, node.Name)
		}
	}
	return names
}
