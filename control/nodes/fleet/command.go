package fleet

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	replicav1 "github.com/pyserve/pyserve/proto/pyserve/replica/v1"
)

// Command errors. Each message is worded to be prefixed with the node's name.
var (
	// ErrNotConnected means that the node has no open stream to this control node.
	ErrNotConnected = errors.New("is not connected")
	// ErrBusy means that too many commands to the node are pending.
	ErrBusy = errors.New("has too many pending commands")
	// ErrDisconnected means that the node's stream ended before it returned the result.
	ErrDisconnected = errors.New("disconnected before responding")
)

const (
	// maxCommands limits the pending commands per node. Operators send one command at a time; the limit keeps a
	// looping client from exhausting memory or delaying bundle offers.
	maxCommands = 16
	// maxFollowerCommands limits the pending commands across all of a follower's nodes.
	maxFollowerCommands = 64
	// maxResultBackends limits the backends in a result. maxResultBytes limits its total size, because it may
	// be forwarded to the leader in one message.
	maxResultBackends = 1000
	maxResultBytes    = 2 << 20
)

// command is a pending node command. Fleet.mu guards all fields except result.
type command struct {
	m      *fleetv1.NodeCommand
	sent   bool
	result chan *fleetv1.NodeResult // capacity 1
}

// SendCommand assigns m an ID, sends it to a node and waits for the result. It may return [ErrNotConnected],
// [ErrBusy], [ErrDisconnected] or ctx's cause. Nodes too old to support commands never respond.
func (f *Fleet) SendCommand(ctx context.Context, name string, m *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
	if fl := f.followerOf(name); fl != nil {
		return fl.sendCommand(ctx, name, m)
	}
	c := &command{m: m, result: make(chan *fleetv1.NodeResult, 1)}
	s, err := f.enqueue(name, c)
	if err != nil {
		return nil, fmt.Errorf("node %s %w", name, err)
	}
	defer s.dropCommand(c)
	select {
	case result := <-c.result:
		return result, nil
	case <-s.ctx.Done():
		return nil, fmt.Errorf("node %s %w", name, ErrDisconnected)
	case <-f.closed:
		return nil, ErrClosed
	case <-ctx.Done():
		return nil, fmt.Errorf("node %s did not respond in time: %w", name, context.Cause(ctx))
	}
}

// followerOf returns the follower that a node is connected to, or nil if the node is local or disconnected.
func (f *Fleet) followerOf(name string) *follower {
	f.mu.Lock()
	defer f.mu.Unlock()
	var localSeq uint64
	if s := f.sessions[name]; s != nil {
		localSeq = s.streamSeq
	}
	fl, _ := f.newestRemote(name, localSeq)
	return fl
}

func (f *Fleet) enqueue(name string, c *command) (*session, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.sessions[name]
	switch {
	case s == nil:
		return nil, ErrNotConnected
	case len(s.commands) >= maxCommands:
		return nil, ErrBusy
	}
	f.lastCommandID++
	c.m.Id = f.lastCommandID
	s.commands[c.m.Id] = c
	s.wakeUp()
	return s, nil
}

func (s *session) dropCommand(c *command) {
	s.fleet.mu.Lock()
	defer s.fleet.mu.Unlock()
	delete(s.commands, c.m.GetId())
}

// nextCommand returns a function that sends the node's next command, or nil. Bundle offers take priority over
// commands.
func (s *session) nextCommand() func() error {
	s.fleet.mu.Lock()
	defer s.fleet.mu.Unlock()
	for _, c := range s.commands {
		if !c.sent {
			c.sent = true
			return func() error {
				return s.transmit(&fleetv1.ToNode{Message: &fleetv1.ToNode_Question{Question: c.m}})
			}
		}
	}
	return nil
}

// handleResult delivers a result if its caller is still waiting. The caller must hold mu.
func (s *session) handleResult(m *fleetv1.NodeResult) {
	c := s.commands[m.GetId()]
	if c == nil || !c.sent {
		return
	}
	delete(s.commands, m.GetId())
	m.Backends = m.Backends[:min(len(m.Backends), maxResultBackends)]
	if proto.Size(m) > maxResultBytes {
		m = &fleetv1.NodeResult{Id: m.GetId(), Reason: "node result too large to display"}
	}
	c.result <- m
}

func (fl *follower) sendCommand(ctx context.Context, name string, m *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
	f := fl.fleet
	result := make(chan *replicav1.Answered, 1)
	f.mu.Lock()
	if len(fl.pendingCommands) >= maxFollowerCommands {
		f.mu.Unlock()
		return nil, fmt.Errorf("node %s %w", name, ErrBusy)
	}
	f.lastCommandID++
	id := f.lastCommandID
	fl.pendingCommands[id] = result
	fl.queuedCommands = append(fl.queuedCommands, &replicav1.Asked{Id: id, Node: name, Question: m})
	fl.wakeUp()
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(fl.pendingCommands, id)
	}()
	select {
	case a := <-result:
		if failure := a.GetFailure(); failure != "" {
			return nil, fmt.Errorf("%s: %w", failure, ErrDisconnected)
		}
		return a.GetAnswer(), nil
	case <-fl.ctx.Done():
		return nil, fmt.Errorf("node %s %w", name, ErrDisconnected)
	case <-f.closed:
		return nil, ErrClosed
	case <-ctx.Done():
		return nil, fmt.Errorf("node %s did not respond in time: %w", name, context.Cause(ctx))
	}
}
