package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	"github.com/pyserve/pyserve/control/longlock"
	"github.com/pyserve/pyserve/control/nodes/fleet"
	"github.com/pyserve/pyserve/control/store"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ErrDrainRefused is returned when a drain would leave too few nodes. The wrapping error lists the draining
// nodes.
var ErrDrainRefused = errors.New("use --force to drain it anyway")

const (
	// drainShare limits concurrent drains to 1/drainShare of the connected nodes, because the other nodes must
	// absorb the clients immediately. At least one drain is always within the limit.
	drainShare = 4
	// drainReportDelay is the time allowed for a node's Status to reflect a new drain.
	drainReportDelay = 5 * time.Second
	// drainPollInterval is the polling interval for a draining node's load.
	drainPollInterval = time.Second
	// drainCloseTime is the time allowed after the deadline for a node to close its last tunnels and report
	// back.
	drainCloseTime = 10 * time.Second
	// drainCommandTimeout is the timeout for each node command.
	drainCommandTimeout = 10 * time.Second
	// maxDrainDeadline is the longest allowed drain deadline.
	maxDrainDeadline = 24 * time.Hour
)

// Drains coordinates node drains, which move a node's clients to other nodes.
type Drains struct {
	fleet    *fleet.Fleet
	presence *Presence
	commands Commands
	journal  *journal.Journal
	now      func() time.Time

	// CloseTimeout is the time Start waits for the final report after the deadline. Zero means 10 s.
	CloseTimeout time.Duration

	mu    longlock.Mutex       // makes checking the limit and starting a drain atomic
	begun map[string]time.Time // drains started here that nodes may not have reported yet
}

// NewDrains returns a Drains.
func NewDrains(o Options, p *Presence) *Drains {
	return &Drains{fleet: o.Fleet, presence: p, commands: NewCommands(o), journal: o.Journal, now: o.Now}
}

// Start drains a node. Unless the drain is forced, at most a quarter of the connected nodes drain at once,
// counting nodes that are shutting down, and the last serving node is never drained. Start waits up to
// m.Patience for a free slot.
//
// Progress events are passed to emit on the caller's goroutine. If emit fails, Start returns but the drain
// continues. Start may return [ErrDrainRefused] or any error from [fleet.Fleet.SendCommand].
func (d *Drains) Start(ctx context.Context, m *operatorv1.DrainRequest, emit func(*operatorv1.DrainEvent) error) error {
	deadline := m.GetDeadline().AsDuration()
	if deadline < 0 || deadline > maxDrainDeadline {
		return fmt.Errorf("%w: drain deadline %s is not between 0 and %s", store.ErrInvalid, deadline, maxDrainDeadline)
	}
	if err := d.presence.awaitReports(ctx); err != nil {
		return fmt.Errorf("cannot drain node %s: %w", m.GetNode(), err)
	}
	load, err := d.begin(ctx, m, emit)
	if err != nil {
		return err
	}
	d.journal.Add(journal.NodeDraining, m.GetNode(),
		fmt.Sprintf("%d WebSockets and other tunnels will be closed over %s", load.GetTunnels(), deadline))
	if m.GetDetach() {
		return emit(drainEvent(load, true))
	}
	return d.watch(ctx, m.GetNode(), load, deadline, emit)
}

// begin waits until the node may drain, and sends it the command.
func (d *Drains) begin(
	ctx context.Context, m *operatorv1.DrainRequest, emit func(*operatorv1.DrainEvent) error,
) (*fleetv1.Load, error) {
	waiting, cancel := context.WithTimeout(ctx, m.GetPatience().AsDuration())
	defer cancel()
	changed, stop := d.fleet.Watch()
	defer stop()
	ticker := time.NewTicker(drainPollInterval) // entries in begun expire without a fleet signal
	defer ticker.Stop()
	var emitted []string
	for {
		load, draining, err := d.tryBegin(ctx, m)
		if err != nil || draining == nil {
			return load, err
		}
		if !slices.Equal(emitted, draining) {
			emitted = draining
			if err := emit(&operatorv1.DrainEvent{WaitingFor: draining}); err != nil {
				return nil, err
			}
		}
		select {
		case <-changed:
		case <-ticker.C:
		case <-waiting.Done():
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			return nil, fmt.Errorf("cannot drain node %s: concurrent drain limit reached (%s): %w",
				m.GetNode(), alreadyDraining(draining), ErrDrainRefused)
		}
	}
}

func alreadyDraining(nodes []string) string {
	if len(nodes) == 1 {
		return nodes[0] + " is draining until restarted or undrained"
	}
	return strings.Join(nodes, ", ") + " are draining until restarted or undrained"
}

// tryBegin sends the drain command and returns the node's load if the node may drain now. Otherwise it returns
// the other nodes that are already draining.
func (d *Drains) tryBegin(ctx context.Context, m *operatorv1.DrainRequest) (load *fleetv1.Load, draining []string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !m.GetForce() {
		if draining, err = d.blockedBy(m.GetNode()); err != nil || draining != nil {
			return nil, draining, err
		}
	}
	load, err = d.command(ctx, m.GetNode(), &fleetv1.Drain{What: fleetv1.Drain_WHAT_BEGIN, Over: m.GetDeadline()})
	if err == nil {
		if d.begun == nil {
			d.begun = map[string]time.Time{}
		}
		d.begun[m.GetNode()] = d.now()
	}
	return load, nil, err
}

// blockedBy returns the draining nodes if the drain limit is reached, or nil if the node may drain. It
// returns an error if the node is disconnected or no other node is serving. The caller must hold mu.
func (d *Drains) blockedBy(name string) (draining []string, err error) {
	connected, serving, found := 0, 0, false
	for _, n := range d.fleet.Nodes() {
		if !n.Connected {
			continue
		}
		connected++
		begun, known := d.begun[n.Name]
		if known && d.now().Sub(begun) > drainReportDelay {
			delete(d.begun, n.Name)
			known = false
		}
		switch {
		case n.Name == name && n.Status.GetDraining():
			return nil, nil // already draining; only the deadline changes
		case n.Name == name:
			found = true
		case n.Status.GetDraining() || known:
			draining = append(draining, n.Name)
		case n.Applied != nil:
			serving++
		}
	}
	switch {
	case !found:
		return nil, d.commands.withReason(name, fmt.Errorf("node %s %w", name, fleet.ErrNotConnected))
	case serving == 0:
		return nil, fmt.Errorf("cannot drain node %s: no other node is available to take over its clients: %w", name,
			ErrDrainRefused)
	case len(draining) < max(1, connected/drainShare):
		return nil, nil
	}
	return draining, nil
}

// watch emits drain events with the node's in-flight request and tunnel counts until both are zero or the
// deadline has passed.
func (d *Drains) watch(
	ctx context.Context, name string, load *fleetv1.Load, deadline time.Duration,
	emit func(*operatorv1.DrainEvent) error,
) error {
	end := time.NewTimer(deadline + cmp.Or(d.CloseTimeout, drainCloseTime))
	defer end.Stop()
	ticker := time.NewTicker(drainPollInterval)
	defer ticker.Stop()
	for {
		if load.GetRequests() == 0 && load.GetTunnels() == 0 {
			return emit(drainEvent(load, true))
		}
		if err := emit(drainEvent(load, false)); err != nil {
			return err
		}
		last := false
		select {
		case <-ticker.C:
		case <-end.C:
			last = true
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		now, err := d.command(ctx, name, &fleetv1.Drain{What: fleetv1.Drain_WHAT_ASK})
		if err != nil {
			return fmt.Errorf("node %s last reported %d requests and %d WebSockets in flight: %w", name,
				load.GetRequests(), load.GetTunnels(), err)
		}
		load = now
		if last {
			return emit(drainEvent(load, true))
		}
	}
}

func drainEvent(load *fleetv1.Load, done bool) *operatorv1.DrainEvent {
	return &operatorv1.DrainEvent{Requests: load.GetRequests(), Tunnels: load.GetTunnels(), NoRoom: load.GetNoRoom(), Done: done}
}

// End makes a draining node accept clients again. It returns the same errors as [fleet.Fleet.SendCommand].
func (d *Drains) End(ctx context.Context, name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, err := d.command(ctx, name, &fleetv1.Drain{What: fleetv1.Drain_WHAT_END}); err != nil {
		return err
	}
	delete(d.begun, name)
	d.journal.Add(journal.NodeUndrained, name, "")
	return nil
}

func (d *Drains) command(ctx context.Context, name string, m *fleetv1.Drain) (*fleetv1.Load, error) {
	ctx, cancel := context.WithTimeout(ctx, drainCommandTimeout)
	defer cancel()
	result, err := d.commands.Send(ctx, name, &fleetv1.NodeCommand{Drain: m})
	if err != nil {
		return nil, err
	}
	if result.GetLoad() == nil { // older nodes mistake the command for an explain query
		return nil, fmt.Errorf("node %s %w: %s", name, ErrCommandFailed, result.GetReason())
	}
	return result.GetLoad(), nil
}
