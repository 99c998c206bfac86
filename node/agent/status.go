package agent

import (
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/report"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// sendStatus reports the node's state. It scans the backends, which may be numerous, only if scan is set.
func (s *session) sendStatus(scan bool) error {
	n := s.agent.options.Node
	if scan || s.reported == nil {
		select {
		case <-n.Changed(): // this scan includes the change
		default:
		}
		s.failOpen = failOpenNote(n.Routes().EachFailOpenBackend())
	}
	m := &fleetv1.Status{
		Applied: s.agent.applied(), Listen: n.ListenAddress(), Draining: n.Draining(), Stopping: n.Stopping(),
		Refusals: s.agent.refusals, PublicAddresses: s.agent.options.PublicAddresses, AdminPort: s.agent.options.AdminPort,
		Notes: append(s.agent.notes(), s.failOpen...), BackendsFull: s.reported == nil,
		Authority: s.agent.identity.Load().authority(), Issued: s.agent.issued.version, Listeners: n.Listeners(),
		StaleNames: report.StaleNames(n.DNS().Answers()), Purged: s.agent.issued.purged,
		EndpointLists: s.agent.endpoints.version, Docker: s.agent.options.Docker.Report(),
		MissingSites: s.agent.missingSites(), Logins: n.RecentLogins(model.MaxReportedLogins),
	}
	for _, l := range m.Logins {
		l.Failure = sanitize(l.GetFailure())
	}
	if !s.agent.identityUnsaved {
		m.GossipKeys = s.agent.gossipKeysDigest
		if !s.agent.releaseKeysUnused {
			m.ReleaseKeys = s.agent.identity.Load().releaseKeysDigest()
		}
	}
	if s.agent.options.Gossip != nil {
		m.GossipAddress = s.agent.options.Gossip()
	}
	if s.agent.options.Unreachable != nil {
		m.Unreachable = s.agent.options.Unreachable()
	}
	m.HasPeers = s.agent.options.Peers != nil && len(s.agent.options.Peers()) > 0
	if s.agent.options.ConfigFile != nil {
		problem, notice := s.agent.options.ConfigFile()
		m.ConfigFileError, m.ConfigFileNotice = sanitize(problem), sanitize(notice)
	}
	if !scan && s.reported != nil {
		return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Status{Status: m}})
	}
	return s.sendBackends(m, n.Routes().EachBackendName(), n.Routes().EachBackendWithEndpoints())
}

// maxNamedRoutes limits the number of routes listed in a note.
const maxNamedRoutes = 3

// failOpenNote returns a status note that lists the routes that are failing open, or nil if there are none.
func failOpenNote(backends iter.Seq[report.BackendStatus]) []string {
	var routes []string
	for s := range backends {
		if s.FailOpen && !slices.Contains(routes, s.Route) {
			if len(routes) == maxNamedRoutes {
				routes = append(routes, "and more")
				break
			}
			routes = append(routes, s.Route)
		}
	}
	if routes == nil {
		return nil
	}
	return []string{sanitize("too few healthy backends; routing to unhealthy backends: " + strings.Join(routes, ", "))}
}

// maxStatusBytes is the maximum size of the backend data in one Status. It is well under the control node's 4
// MiB message limit.
const maxStatusBytes = 1 << 20

// sendBackends sends m with the backends that changed since the last report, split over several messages if
// necessary. If any backend was removed, it sends the full list.
func (s *session) sendBackends(
	m *fleetv1.Status, names iter.Seq2[string, string], backends iter.Seq2[report.BackendStatus, []report.EndpointStatus],
) error {
	if s.reported == nil || !s.reportedExist(names) {
		s.reported, m.BackendsFull = make(map[backendKey]report.BackendStatus), true
		s.reportedEndpoints = make(map[backendKey][]report.EndpointStatus)
	}
	rest := proto.CloneOf(m) // template for continuation messages
	rest.BackendsFull = false
	size := 0
	for backend, endpoints := range backends {
		key := backendKey{backend.Route, backend.Address}
		changes := s.endpointChanges(key, endpoints)
		known, ok := s.reported[key]
		for due := !ok || known != backend; due || len(changes) > 0; due = false {
			s.reported[key] = backend
			b, n := backend.Message(), min(len(changes), endpointsPerRow)
			b.Reason, b.Endpoints, changes = sanitize(b.GetReason()), changes[:n], changes[n:]
			if size += proto.Size(b) + 8; size > maxStatusBytes && len(m.GetBackends()) > 0 {
				if err := s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Status{Status: m}}); err != nil {
					return err
				}
				m, size = proto.CloneOf(rest), proto.Size(b)+8
			}
			m.Backends = append(m.Backends, b)
		}
	}
	return s.stream.Send(&fleetv1.FromNode{Message: &fleetv1.FromNode_Status{Status: m}})
}

// reportedExist reports whether every reported backend still exists.
func (s *session) reportedExist(names iter.Seq2[string, string]) bool {
	here := 0
	for route, address := range names {
		if _, ok := s.reported[backendKey{route, address}]; ok {
			here++
		}
	}
	return here == len(s.reported)
}
