// Package bootstrap lets control nodes started with the same command form exactly one cluster. A control node
// without data either joins an existing cluster or determines that it alone may create one. See ../DESIGN.md
// for the rules and why they suffice.
//
// The package does no I/O itself; the caller supplies the I/O functions.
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

	"github.com/pyserve/pyserve/cluster/backoff"
)

// State describes a control node's cluster membership on disk.
type State int32

// States, in chronological order.
const (
	Unknown State = iota // disk not read yet
	Empty                // not in any cluster
	Joining              // joining, or in a cluster that lost its quorum before being used
	Member               // in a cluster
)

// Peer is the response received from one address in a bootstrap polling round.
type Peer struct {
	Address string
	// Name is the control node's name. Instance is a random per-process ID, so it changes after a restart or
	// disk loss.
	Name, Instance string
	State          State
	// Creator is the name of the control node that the peer supports as the creator of the cluster. It is
	// empty from releases before 0.5.0.
	Creator string
	// CAHash identifies the peer's cluster. It is empty until the peer serves the cluster.
	CAHash []byte
	// Err is set if the state is unknown. Only Address is then valid.
	Err error
}

// Options configure a [Bootstrap].
type Options struct {
	// Name and Instance identify this control node; see [Peer].
	Name, Instance string
	// Expect is the number of control nodes, including this one, that must respond before a cluster is
	// created.
	Expect int
	// JoinOnly prevents creating a cluster. Set it if an existing cluster issued the token.
	JoinOnly bool
	// Peers polls all addresses in parallel and returns within a few seconds. The result may include this
	// control node.
	Peers func(ctx context.Context) []Peer
	// Logger logs why the bootstrap is waiting, each time the reason changes.
	Logger *slog.Logger
}

// Bootstrap finds or creates the cluster for one control node. State and Waiting are safe for concurrent use.
type Bootstrap struct {
	options Options
	state   atomic.Int32
	waiting atomic.Pointer[string]
	creator atomic.Pointer[string]
}

// New returns a Bootstrap. Set its state before peers can query it.
func New(o Options) *Bootstrap {
	b := &Bootstrap{options: o}
	b.creator.Store(&o.Name)
	return b
}

// Creator returns the name that is reported to peers as [Peer.Creator].
func (b *Bootstrap) Creator() string { return *b.creator.Load() }

// State returns the state reported to peers.
func (b *Bootstrap) State() State { return State(b.state.Load()) }

// Instance returns this process's instance ID.
func (b *Bootstrap) Instance() string { return b.options.Instance }

// Expect returns the expected number of control nodes.
func (b *Bootstrap) Expect() int { return b.options.Expect }

// SetState sets the state reported to peers. Call it before modifying the disk.
func (b *Bootstrap) SetState(s State) { b.state.Store(int32(s)) }

// Waiting returns the current reason for waiting, or "".
func (b *Bootstrap) Waiting() string {
	if text := b.waiting.Load(); text != nil {
		return *text
	}
	return ""
}

func (b *Bootstrap) wait(reason string) {
	if b.Waiting() != reason && reason != "" {
		b.options.Logger.Info("waiting for the other control nodes", "reason", reason)
	}
	b.waiting.Store(&reason)
}

// roundPause is the delay between polling rounds.
const roundPause = time.Second

// Run returns once this control node has joined a cluster or must create one. It calls join for each member
// found until a call succeeds. It fails only if ctx is done.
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
		if err := backoff.Sleep(ctx, roundPause); err != nil {
			return false, err
		}
	}
}

// join tries to join through each cluster member in turn. The state is Joining during the attempts, because the
// cluster may admit this control node even if the response is lost.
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

// Abandoned reports whether all expected peers respond and none belongs to a working cluster. The state must
// be Joining.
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
	reason  string // set if action is wait
	members []Peer // set if action is joinCluster
}

// next returns the next action. Creating or abandoning a cluster takes two polling rounds: if every peer reports
// the same instance and state in both, all peers were in those states at the same time between the rounds. A
// single round could mix states from different moments.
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
		return decision{reason: "the set of control nodes is still changing"}
	}
	return d
}

func processes(peers []Peer) []string {
	var out []string
	for _, p := range peers {
		out = append(out, fmt.Sprint(p.Instance, p.State))
	}
	slices.Sort(out)
	return slices.Compact(out) // a peer may have several addresses
}

// decide returns the action indicated by the responses from a single polling round.
func (b *Bootstrap) decide(peers []Peer) decision {
	o := b.options
	var members []Peer
	var missing []string
	names := map[string]string{o.Name: o.Instance}
	anyJoining, anyOlder, silent := false, false, 0
	for _, p := range peers {
		switch {
		case p.Err != nil:
			missing = append(missing, fmt.Sprintf("%s: %v", p.Address, p.Err))
			silent++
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
			missing = append(missing, fmt.Sprintf("two control nodes have the name %q; give each a unique --name", p.Name))
		}
		names[p.Name] = p.Instance
		anyOlder = anyOlder || p.Creator == ""
	}
	slices.SortFunc(members, func(a, b Peer) int { return cmp.Compare(a.Name, b.Name) })

	// Silent addresses do not matter if the others are enough, and more than half of all.
	enough := max(o.Expect, (len(names)+silent)/2+1)
	mayCreate := b.State() == Empty && len(names) >= enough && silent == len(missing) && !anyOlder
	supporters := b.support(peers, slices.Min(keys(names)))
	switch {
	case len(members) > 0 && slices.ContainsFunc(members, func(m Peer) bool { return !bytes.Equal(m.CAHash, members[0].CAHash) }):
		return decision{reason: "found two clusters and cannot determine which to join; " +
			"move the --data-dir of one cluster away"}
	case len(members) > 0:
		return decision{action: joinCluster, members: members}
	case len(missing) > 0 && !mayCreate:
		return decision{reason: strings.Join(missing, "; ")}
	case o.JoinOnly:
		return decision{reason: "the control token was issued by an existing cluster, " +
			"but no control node belongs to it; if that cluster is lost, generate a new token with openssl rand -hex 32"}
	case len(names) < o.Expect:
		return decision{reason: fmt.Sprintf("--join reaches %d control nodes, but --bootstrap-expect is %d", len(names), o.Expect)}
	case b.State() == Joining:
		return decision{action: abandonJoin}
	case anyJoining:
		return decision{reason: "another control node is about to leave a lost cluster"}
	case b.Creator() != o.Name:
		return decision{reason: fmt.Sprintf("%s will create the cluster", b.Creator())}
	case supporters < enough:
		return decision{reason: fmt.Sprintf("%d of %d control nodes agree that this one creates the cluster",
			supporters, enough)}
	}
	return decision{action: createCluster}
}

// support chooses this control node's creator, and returns how many control nodes support this one.
// first is the first name among those that responded. Support moves only to an earlier name, and only
// once the supported control node has given up, so that two never have a majority.
func (b *Bootstrap) support(peers []Peer, first string) int {
	own, current := b.options.Name, b.Creator()
	free := current == own
	supporters := map[string]bool{own: true}
	for _, p := range peers {
		if p.Err != nil {
			continue
		}
		if p.Name == current && p.State == Empty && p.Creator != current {
			free = true
		}
		if p.Creator == own || p.Creator == "" {
			supporters[p.Name] = true
		}
	}

	if free && first < current {
		b.creator.Store(&first)
	}
	return len(supporters)
}

func keys(names map[string]string) []string {
	var out []string
	for name := range names {
		out = append(out, name)
	}
	return out
}
