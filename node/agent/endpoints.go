package agent

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/endpointlist"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// endpointState holds the endpoint lists from the control plane.
type endpointState struct {
	lists   map[string]*endpointlist.List
	version *fleetv1.EndpointVersion
	file    endpointFile
	// canariesEnded is set while the node serves its lists without their canaries.
	canariesEnded bool
	// current is the time at which the endpoint lists were last known to be up to date, in Unix nanoseconds. It
	// is read without holding Agent.mu.
	current atomic.Int64
}

// loadEndpoints activates the endpoint lists saved on disk, for use until a control node is reached.
func (a *Agent) loadEndpoints() {
	state := &a.endpoints
	m, modified, err := state.file.read()
	if err != nil {
		a.options.Logger.Error("cannot use the endpoint lists on disk; waiting for a control node", "reason", err)
	}
	if m == nil {
		return
	}
	state.current.Store(modified.UnixNano())
	keys := a.identity.Load().diskKeys()
	if earlier, err := loadReleaseKey(a.options.DataDir, earlierKeyFile); err == nil {
		keys = append(keys, earlier)
	}
	for _, stored := range m.GetLists() {
		list, err := endpointlist.Apply(keys, nil, stored)
		if err != nil {
			a.options.Logger.Error("cannot use an endpoint list on disk; waiting for a control node", "reason", err)
			continue
		}
		state.lists[list.Key] = list
		a.options.Node.SetEndpoints(list.Key, list.Endpoints)
	}
	if m.GetVersion() != nil && len(state.lists) == len(m.GetLists()) {
		state.version = m.GetVersion()
	}
}

// known returns the version and signatures of the node's endpoint lists, for the Hello message.
func (e *endpointState) known() *fleetv1.KnownEndpoints {
	m := &fleetv1.KnownEndpoints{Version: e.version, Signatures: make(map[string][]byte, len(e.lists))}
	for key, list := range e.lists {
		m.Signatures[key] = list.Signature
	}
	return m
}

// updateEndpoints handles one part of an endpoint update. An invalid endpoint list closes the stream, so that
// the next stream resynchronizes from the lists that the node actually holds.
func (s *session) updateEndpoints(m *fleetv1.EndpointUpdate) error {
	a, state := s.agent, &s.agent.endpoints
	// Confirm immediately if a config rollout or a service command may be waiting. Routine changes are confirmed
	// by the next periodic Status.
	awaited := len(m.GetLists()) == 0
	for _, change := range m.GetLists() {
		old := state.lists[change.GetKey()]
		list, err := endpointlist.Apply(a.identity.Load().ReleaseKeys(), old, change)
		if err != nil {
			return err
		}
		awaited = awaited || !change.GetDelta() || strings.HasPrefix(list.Key, endpointlist.ServicePrefix)
		state.lists[list.Key], state.file.unsaved = list, true
		a.options.Node.SetEndpoints(list.Key, list.Endpoints)
	}
	if len(m.GetRemoved()) > 0 {
		used := endpointlist.Backends(a.appliedBundle) // the node may have been skipped, or the store lost
		for _, key := range m.GetRemoved() {
			if used[key] == nil {
				delete(state.lists, key)
				state.file.unsaved = true
				a.options.Node.SetEndpoints(key, nil)
			}
		}
	}
	if m.GetVersion() == nil {
		return nil
	}
	state.version = m.GetVersion()
	if !awaited {
		return nil
	}
	if state.file.size < smallEndpointFile {
		a.saveEndpoints(true)
	}
	return s.sendStatus(false)
}

// saveEndpoints writes the endpoint file if it is out of date. Writes are rate-limited unless now is true.
func (a *Agent) saveEndpoints(now bool) {
	state := &a.endpoints
	if !state.file.unsaved || !now && !state.file.due(a.options.Now()) {
		return
	}
	m := &fleetv1.EndpointUpdate{Version: state.version}
	for _, key := range slices.Sorted(maps.Keys(state.lists)) {
		m.Lists = append(m.Lists, state.lists[key].Message(nil))
	}
	before := state.file.err
	if state.file.write(m, a.options.Now()); state.file.err != nil && before == nil {
		a.options.Logger.Error("cannot save the endpoint lists; serving them from memory and retrying", "error", state.file.err)
	}
}

// confirmEndpoints records that the endpoint lists are current. It is called periodically while the node is
// connected.
func (a *Agent) confirmEndpoints() {
	a.setCanariesEnded(false)
	now := a.options.Now()
	a.endpoints.current.Store(now.UnixNano())
	if a.saveEndpoints(false); len(a.endpoints.lists) > 0 {
		a.endpoints.file.touch(now)
	}
}

// canaryTimeout is how long a disconnected node continues a deploy. It outlasts a change of leader.
const canaryTimeout = 10 * time.Second

// endCanariesIfDisconnected returns to the old members of running deploys, since no control node could
// withdraw the new ones.
func (a *Agent) endCanariesIfDisconnected() {
	if !a.disconnectedSince.IsZero() && a.options.Now().Sub(a.disconnectedSince) > canaryTimeout {
		a.setCanariesEnded(true)
	}
}

func (a *Agent) setCanariesEnded(ended bool) {
	if a.endpoints.canariesEnded == ended {
		return
	}
	a.endpoints.canariesEnded = ended

	for key, list := range a.endpoints.lists {
		switch old := model.WithoutCanary(list.Endpoints); {
		case old == nil:
		case ended:
			a.options.Logger.Warn("no control node is reachable during a deploy; preferring the old members",
				"service", key)
			a.options.Node.SetEndpoints(key, old)
		default:
			a.options.Node.SetEndpoints(key, list.Endpoints)
		}
	}
}

// StaleEndpoints returns the keys of the endpoint lists in use and the time at which the lists were last known
// to be current. It returns no keys while a control node is connected. It is safe for concurrent use.
func (a *Agent) StaleEndpoints() (keys []string, since time.Time) {
	if a.connected.Load() {
		return nil, since
	}
	since = a.started
	if current := a.endpoints.current.Load(); current != 0 {
		since = time.Unix(0, current)
	}
	_, b := a.Served()
	return slices.Sorted(maps.Keys(endpointlist.Backends(b))), since
}

// checkLists rejects a peer's bundle that needs an endpoint list that the node lacks. Only control nodes supply
// endpoint lists, so the new bundle's routes would respond 503 where the active bundle works.
func (a *Agent) checkLists(b *bundle.Bundle) []*fleetv1.Refusal {
	if a.appliedBundle == nil {
		return nil
	}
	used := endpointlist.Backends(a.appliedBundle)
	for _, key := range slices.Sorted(maps.Keys(endpointlist.Backends(b))) {
		if a.endpoints.lists[key] == nil && used[key] == nil {
			return refusal("", fmt.Errorf("the endpoints of %s are unknown until a control node is reachable", key))
		}
	}
	return nil
}
