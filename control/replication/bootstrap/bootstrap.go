// Package bootstrap lets several controls that are started by the same command make exactly one cluster. A control without
// data either finds a cluster and joins it, or is the only one that may create the cluster. DESIGN.md has the rules and why
// they suffice.
//
// The package opens no connection and no file: the caller passes in functions for that. Only a control without a cluster uses
// it.
package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// State is what a control has on its disk.
type State int32

// The states, in the order in which a control goes through them.
const (
	Unknown State = iota // it has not read its disk yet
	Empty                // it belongs to no cluster
	Joining              // it is joining a cluster, or its cluster has never been used and has lost its majority
	Member               // it belongs to a cluster
)

// Peer is the response of one address in a round.
type Peer struct {
	Address string
	// Name is the control's name. Instance is random for each process: a control that has lost its disk has another one.
	Name, Instance string
	State          State
	// CAHash is the hash by which a cluster is recognized. Empty: the control does not serve it yet.
	CAHash []byte
	// Err means that the state is unknown. Then only Address is set.
	Err error
}

// Options configure a [Bootstrap].
type Options struct {
	// Name and Instance are this control's, as in [Peer].
	Name, Instance string
	// Expect is how many controls, this one included, must respond before one of them creates a cluster.
	Expect int
	// JoinOnly: a cluster has issued this control's token, so this control joins that cluster and never creates one.
	JoinOnly bool
	// Peers requests the state of every address in parallel. It returns after a few seconds at most. It may include this
	// control.
	Peers func(ctx context.Context) []Peer
	// Logger gets each change of what this control waits for.
	Logger *slog.Logger
}

// Bootstrap is the search of one control for its cluster. State and Waiting are safe for concurrent use.
type Bootstrap struct {
	options Options
	state   atomic.Int32
	waiting atomic.Pointer[string]
}

// New returns a Bootstrap. Set its state before another control may request it.
func New(o Options) *Bootstrap { return &Bootstrap{options: o} }

// State returns what this control reports to the others.
func (b *Bootstrap) State() State { return State(b.state.Load()) }

// Instance returns what identifies this process.
func (b *Bootstrap) Instance() string { return b.options.Instance }

// Expect returns how many controls are expected.
func (b *Bootstrap) Expect() int { return b.options.Expect }

// SetState sets what this control reports to the others. Call it before the disk changes.
func (b *Bootstrap) SetState(s State) { b.state.Store(int32(s)) }

// Waiting describes what this control waits for. Empty: nothing.
func (b *Bootstrap) Waiting() string {
	if text := b.waiting.Load(); text != nil {
		return *text
	}
	return ""
}

func (b *Bootstrap) wait(reason string) {
	if b.Waiting() != reason && reason != "" {
		b.options.Logger.Info("waiting for the other controls", "reason", reason)
	}
	b.waiting.Store(&reason)
}

// roundPause is the pause between two rounds.
const roundPause = time.Second

// Run returns when this control must create the cluster (create is true) or has joined one. It calls join with each member
// that it finds, until a call succeeds. It fails only if ctx ends.
func (b *Bootstrap) Run(ctx context.Context, join func(ctx context.Context, member Peer) error) (create bool, err error) {
	defer b.wait("")
	for {
		next := b.next(ctx)
		b.wait(next.reason)
		switch next.action {
		case createCluster:
			b.SetState(Member)
			return true, nil
		case joinCluster:
			if err = b.join(ctx, next.members, join); err == nil {
				return false, nil
			}
			b.wait(err.Error())
		}
		if err := pause(ctx, roundPause); err != nil {
			return false, err
		}
	}
}

// join tries the members in turn. Meanwhile this control's state is Joining, not Empty: the cluster may admit it although the
// response is lost.
func (b *Bootstrap) join(ctx context.Context, members []Peer, join func(context.Context, Peer) error) error {
	b.SetState(Joining)
	var problems []error
	for _, member := range members {
		err := join(ctx, member)
		if err == nil {
			return nil
		}
		problems = append(problems, err)
	}
	b.SetState(Empty)
	return errors.Join(problems...)
}

// Abandoned reports whether all expected controls respond and none belongs to a working cluster. Call it in the state Joining.
func (b *Bootstrap) Abandoned(ctx context.Context) bool { return b.next(ctx).action == abandonJoin }

type action int

const (
	wait action = iota
	createCluster
	joinCluster
	abandonJoin
)

type decision struct {
	action  action
	reason  string // of wait
	members []Peer // of joinCluster
}

// next decides by two rounds. If every control is the same process in the same state in both rounds, these states existed
// together between the rounds. A single round could combine states of different moments.
func (b *Bootstrap) next(ctx context.Context) decision {
	first := b.options.Peers(ctx)
	d := b.decide(first)
	if d.action != createCluster && d.action != abandonJoin {
		return d
	}
	second := b.options.Peers(ctx)
	if again := b.decide(second); again.action != d.action {
		return again
	}
	if !slices.Equal(processes(first), processes(second)) {
		return decision{reason: "the controls are changing"}
	}
	return d
}

func processes(peers []Peer) []string {
	var out []string
	for _, p := range peers {
		out = append(out, fmt.Sprint(p.Instance, p.State))
	}
	slices.Sort(out)
	return slices.Compact(out) // a control may have several addresses
}

// decide is the rule for one round.
func (b *Bootstrap) decide(peers []Peer) decision {
	o := b.options
	var members []Peer
	var missing []string
	names := map[string]string{o.Name: o.Instance}
	anyJoining := false
	for _, p := range peers {
		switch {
		case p.Err != nil:
			missing = append(missing, fmt.Sprintf("%s: %v", p.Address, p.Err))
			continue
		case p.Instance == o.Instance:
			continue
		case p.State == Unknown:
			missing = append(missing, p.Name+" is starting")
		case p.State == Member && len(p.CAHash) > 0:
			members = append(members, p)
		case p.State == Member:
			missing = append(missing, p.Name+" has a cluster and is still starting")
		case p.State == Joining:
			anyJoining = true
		}
		if instance, taken := names[p.Name]; taken && instance != p.Instance {
			missing = append(missing, fmt.Sprintf("two controls have the name %q; give each a --name of its own", p.Name))
		}
		names[p.Name] = p.Instance
	}
	slices.SortFunc(members, func(a, b Peer) int { return cmp.Compare(a.Name, b.Name) })
	first := slices.Min(keys(names))
	switch {
	case len(members) > 0 && slices.ContainsFunc(members, func(m Peer) bool { return !bytes.Equal(m.CAHash, members[0].CAHash) }):
		return decision{reason: "there are two clusters, and this control cannot know which one to join: move the --data-dir of one of them away"}
	case len(members) > 0:
		return decision{action: joinCluster, members: members}
	case len(missing) > 0:
		return decision{reason: strings.Join(missing, "; ")}
	case o.JoinOnly:
		return decision{reason: "the control token was issued by a cluster, and none of the controls belongs to one. If that cluster is lost, choose another token: openssl rand -hex 32"}
	case len(names) < o.Expect:
		return decision{reason: fmt.Sprintf("--join leads to %d controls, and --bootstrap-expect is %d", len(names), o.Expect)}
	case b.State() == Joining:
		return decision{action: abandonJoin}
	case anyJoining:
		return decision{reason: "another control belongs to a cluster that is gone, and is about to leave it"}
	case first != o.Name:
		return decision{reason: fmt.Sprintf("%s creates the cluster", first)}
	}
	return decision{action: createCluster}
}

func keys(names map[string]string) []string {
	var out []string
	for name := range names {
		out = append(out, name)
	}
	return out
}

func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
