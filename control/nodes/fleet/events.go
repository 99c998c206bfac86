package fleet

import (
	"fmt"
	"strings"
	"time"

	"github.com/pyserve/pyserve/control/journal"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func connectMessage(s *session) string {
	serving := "no config yet"
	if s.applied != nil {
		serving = fmt.Sprintf("serving revision %d", s.applied.GetRevision())
	}
	return fmt.Sprintf("version %s, %s", s.node.Version, serving)
}

// journalRefusal journals a node's rejection of a bundle. It skips a repeat of the previous rejection, since the
// bundle is re-offered every few seconds. The caller must hold mu.
func (s *session) journalRefusal(target *Target, refusals []*fleetv1.Refusal) {
	text := fmt.Sprintf("revision %d: %s", target.Release.GetRevision(), describeRefusals(refusals))
	if s.journaledRefusal == text {
		return
	}
	s.journaledRefusal = text
	s.journalEvent(journal.NodeRefused, s.name, text)
}

// Each node may add at most maxNodeEvents events to the journal per eventWindow, so that it cannot crowd out
// other nodes' events.
const (
	maxNodeEvents = 30
	eventWindow   = 10 * time.Second
)

// eventBudget counts a node's events in the current window.
type eventBudget struct {
	since   time.Time
	used    int
	dropped int
}

// journalEvent records an event reported by a node. If the node has exceeded its event rate limit, the event is
// counted as dropped. The caller must hold mu.
func (s *session) journalEvent(kind journal.Kind, subject, message string) {
	f := s.fleet
	budget, now := &s.eventBudget, f.options.Now()
	if now.Sub(budget.since) >= eventWindow {
		if budget.dropped > 0 {
			f.options.Journal.Add(journal.NodeInTrouble, s.name, fmt.Sprintf("%d more events were dropped", budget.dropped))
		}
		*budget = eventBudget{since: now}
	}
	if budget.used == maxNodeEvents {
		budget.dropped++
		return
	}
	budget.used++
	f.options.Journal.Add(kind, subject, message)
}

// At most maxTransitions backends per Status are journaled individually, each with at most
// maxTransitionRoutes routes. A network failure can take down thousands of backends at once, and the journal
// is small.
const (
	maxTransitions      = 10
	maxTransitionRoutes = 3
)

type transition struct {
	address, reason string
	down            bool
}

// transitions holds the backend health changes in one Status. A backend shared by several routes appears
// once.
type transitions struct {
	order  []transition
	routes map[transition][]string
}

// transitions returns the backend and endpoint health changes between the previous Status and m. Call it before
// updateStatus.
func (s *session) transitions(m *fleetv1.Status) transitions {
	t := transitions{routes: map[transition][]string{}}
	for _, b := range m.GetBackends() {
		key := BackendKey{b.GetRoute(), b.GetAddress()}
		if before := s.backends[key].GetState(); !t.add(before, b) {
			t.addEndpoints(s.endpoints[key], before == fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, b)
		}
	}
	return t
}

// add records a transition if a backend went down or came up, given its previous state and new status. It
// reports whether there was a transition.
func (t *transitions) add(before fleetv1.BackendState, now *fleetv1.BackendStatus) bool {
	const unhealthy, healthy = fleetv1.BackendState_BACKEND_STATE_UNHEALTHY, fleetv1.BackendState_BACKEND_STATE_HEALTHY
	one := transition{now.GetAddress(), clip(now.GetReason()), now.GetState() == unhealthy}
	if one.down == (before == unhealthy) || !one.down && now.GetState() != healthy {
		return false
	}
	if t.routes[one] == nil {
		t.order = append(t.order, one)
	}
	if routes := t.routes[one]; len(routes) == 0 || routes[len(routes)-1] != now.GetRoute() { // rows may repeat
		t.routes[one] = append(routes, now.GetRoute())
	}
	return true
}

// journalTransitions records backend health transitions in the event journal. The caller must hold mu.
func (s *session) journalTransitions(t transitions) {
	more := map[journal.Kind]int{}
	for i, one := range t.order {
		kind := journal.BackendUp
		if one.down {
			kind = journal.BackendDown
		}
		if i >= maxTransitions {
			more[kind]++
			continue
		}
		text := "node " + s.name
		if one.reason != "" {
			text += ": " + one.reason
		}
		s.journalEvent(kind, one.address, text+"; "+routesText(t.routes[one]))
	}
	for _, kind := range []journal.Kind{journal.BackendDown, journal.BackendUp} {
		if more[kind] > 0 {
			s.journalEvent(kind, fmt.Sprintf("%d more", more[kind]), "node "+s.name)
		}
	}
}

func routesText(routes []string) string {
	if len(routes) == 1 {
		return "route " + routes[0]
	}
	text := "routes " + strings.Join(routes[:min(len(routes), maxTransitionRoutes)], ", ")
	if more := len(routes) - maxTransitionRoutes; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
