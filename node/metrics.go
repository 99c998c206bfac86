package node

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
)

// metric declares a metric and reads its values.
type metric struct {
	name   string // without the prefix "pyserve_"
	kind   prometheus.ValueType
	labels []string
	help   string
	// values calls add for each series. It must not keep s.
	values func(s *snapshot, add addSeries)
}

// addSeries adds a series with its value and the values of all labels, in the order of metric.labels.
type addSeries func(value float64, labels ...string)

const (
	gauge   = prometheus.GaugeValue
	counter = prometheus.CounterValue
)

// metrics has every metric of this package; a new one needs nothing but its entry. Package meter has those that are updated by
// each request.
var metrics = []metric{
	{"revision", gauge, nil, "Revision of the configuration that the node serves, or 0 if it serves none.",
		func(s *snapshot, add addSeries) { add(float64(s.node.Applied().GetRevision())) }},

	{"certificate_expiry_timestamp_seconds", gauge, []string{"name", "source"},
		"When the certificate for a host name expires, in seconds since 1970. source: file or acme. Only the 100 that expire first have a series.", certificateExpiries},

	{"client_connections_limit", gauge, nil, "Client connections that can be open at the same time, tunnels included. The limit of open files determines it.",
		func(s *snapshot, add addSeries) { add(float64(s.node.limit.Max())) }},
	{"client_connections_free", gauge, nil, "Client connections that can still be opened before the limit is reached.",
		func(s *snapshot, add addSeries) { add(float64(s.node.limit.Free())) }},

	{"memory_budget_bytes", gauge, nil, "Memory that traffic may use: --max-memory, or its default.",
		func(s *snapshot, add addSeries) {
			if b := s.node.proxy.Memory(); b != nil {
				add(float64(b.Limit()))
			}
		}},
	{"memory_used_bytes", gauge, []string{"use"}, "Memory that traffic has claimed from the budget.",
		forUses(func(used int64, _ uint64) float64 { return float64(used) })},
	{"memory_denied_total", counter, []string{"use"},
		"Claims that the memory budget denied. windows: a transfer was slowed down. encoders: a response was sent uncompressed. " +
			"copies: a request was not mirrored or not kept for a retry. bodies: a buffered body had to wait. requests: a request got 503.",
		forUses(func(_ int64, denied uint64) float64 { return float64(denied) })},

	{"tunnels", gauge, nil, "Open upgraded connections, mostly WebSockets.",
		func(s *snapshot, add addSeries) { add(float64(s.node.tunnels.Len())) }},
	{"tunnel_bytes_total", counter, []string{"direction"}, "Bytes forwarded by tunnels.",
		func(s *snapshot, add addSeries) {
			add(float64(s.tunnels.ToBackend.Bytes), "to_backend")
			add(float64(s.tunnels.ToClient.Bytes), "to_client")
		}},
	{"websocket_messages_total", counter, []string{"direction"}, "WebSocket messages forwarded, without control frames.",
		func(s *snapshot, add addSeries) {
			add(float64(s.tunnels.ToBackend.Messages), "to_backend")
			add(float64(s.tunnels.ToClient.Messages), "to_client")
		}},

	{"access_log_written_total", counter, nil, "Requests written to the access log.",
		func(s *snapshot, add addSeries) {
			if l := s.node.accessLog; l != nil {
				add(float64(l.Written()))
			}
		}},
	{"access_log_dropped_total", counter, nil, "Requests missing from the access log because its queue was full or a write failed.",
		func(s *snapshot, add addSeries) {
			if l := s.node.accessLog; l != nil {
				add(float64(l.Dropped()))
			}
		}},

	{"trace_spans_exported_total", counter, nil, "Spans that the collector of server.tracing has accepted.",
		func(s *snapshot, add addSeries) {
			if exported, _ := s.node.traces.Counts(); s.traced {
				add(float64(exported))
			}
		}},
	{"trace_spans_dropped_total", counter, nil, "Spans that were lost because the collector of server.tracing was unreachable, too slow, or refused them.",
		func(s *snapshot, add addSeries) {
			if _, dropped := s.node.traces.Counts(); s.traced {
				add(float64(dropped))
			}
		}},

	{"listener_connections", gauge, []string{"listener"}, "Open client connections of each listener, without tunnels.",
		func(s *snapshot, add addSeries) {
			if live := s.node.live.Load(); live != nil {
				for _, l := range live.services {
					add(float64(l.connections()), model.ShownListener(l.name))
				}
			}
		}},
	{"proxy_protocol_connections_total", counter, []string{"header"},
		"Connections that must begin with a PROXY protocol header. refused: closed because the header was missing or malformed.",
		func(s *snapshot, add addSeries) {
			read, refused := s.node.proxyHeaders.Counts()
			add(float64(read), "read")
			add(float64(refused), "refused")
		}},
	{"sticky_answers_total", counter, []string{"cookie"},
		"Responses of sticky routes. kept: the client already had the backend's cookie. given: the response set it.",
		func(s *snapshot, add addSeries) {
			kept, given := s.node.proxy.StickyCookies()
			add(float64(kept), "kept")
			add(float64(given), "given")
		}},
	{"part_requests_total", counter, []string{"route", "part", "code_class"},
		"Completed requests of routes with a split, by part and status class.",
		func(s *snapshot, add addSeries) {
			for _, r := range s.routes {
				for part, counts := range r.EachPart {
					for class := range counts {
						add(float64(counts[class].Load()), r.Name(), strconv.Itoa(part), meter.CodeClass(class))
					}
				}
			}
		}},

	{"backend_up", gauge, []string{"route", "backend"}, "1 if the backend is healthy or its health is unknown. 0 if it is unhealthy, ejected or draining.", backendUp},
	{"route_fails_open", gauge, []string{"route"},
		"1 if a pool of the route has too few healthy backends, so that it also uses the unhealthy ones. Routes with a single backend have no series.",
		func(s *snapshot, add addSeries) {
			for _, r := range s.routes {
				if open, possible := failsOpen(r); possible {
					add(oneIf(open), r.Name())
				}
			}
		}},
	{"backend_connections", gauge, []string{"backend", "state"}, "Open connections to the backend, including tunnels.",
		func(s *snapshot, add addSeries) {
			for address, c := range s.backends {
				add(float64(c.Idle), address, "idle")
				add(float64(c.Open-c.Idle), address, "active")
			}
		}},
	{"backend_connections_opened_total", counter, []string{"backend"}, "Connections opened to the backend.",
		forBackends(func(c upstream.Counters) uint64 { return c.Opened })},
	{"backend_connections_reused_total", counter, []string{"backend"}, "Requests sent over an idle connection that was reused.",
		forBackends(func(c upstream.Counters) uint64 { return c.Reused })},
	{"backend_connect_failures_total", counter, []string{"backend"}, "Failed attempts to connect to the backend.",
		forBackends(func(c upstream.Counters) uint64 { return c.ConnectFailures })},
	{"backend_requests_total", counter, []string{"backend"}, "Requests sent to the backend. Each attempt counts.",
		forBackends(func(c upstream.Counters) uint64 { return c.Requests })},

	{"health_probes_total", counter, []string{"kind"},
		"Health probes by this node. check: at the regular interval. look: after a request could not connect to the backend.",
		func(s *snapshot, add addSeries) {
			add(float64(s.health.Probes), "check")
			add(float64(s.health.ConnectProbes), "look")
		}},
	{"health_votes_received_total", counter, nil, "Probe results received from other nodes.",
		func(s *snapshot, add addSeries) { add(float64(s.health.Received)) }},
	{"health_votes_refused_total", counter, nil,
		"Probe results from other nodes that were rejected: malformed, sent in the name of another node, or too many.",
		func(s *snapshot, add addSeries) { add(float64(s.health.Refused)) }},
	{"health_decisions_total", counter, []string{"by"},
		"Changes of a backend between healthy and unhealthy, by what decided them. own_connections: the backend was avoided because requests could not connect.",
		func(s *snapshot, add addSeries) {
			add(float64(s.health.Majority), "majority")
			add(float64(s.health.OwnProbes), "own_probes")
			add(float64(s.health.ConnectFailures), "own_connections")
		}},
	{"outlier_ejections_total", counter, []string{"by"},
		"Backends ejected by outlier detection, by what caused it. too_many: the backend was not ejected because too many others were.",
		func(s *snapshot, add addSeries) {
			add(float64(s.ejections.Own), "own_requests")
			add(float64(s.ejections.Remote), "other_nodes")
			add(float64(s.ejections.Capped), "too_many")
		}},

	{"rate_limited_requests_total", counter, []string{"route"}, "Requests rejected by the route's rate limit.",
		forLimits(func(l limitUsage) float64 { return float64(l.Limited) })},
	{"rate_limit_keys", gauge, []string{"route"}, "Keys, mostly clients, that the rate limit tracks.",
		forLimits(func(l limitUsage) float64 { return float64(l.Keys) })},
	{"rate_limit_keys_forgotten_total", counter, []string{"route"}, "Keys that the rate limit dropped for lack of space.",
		forLimits(func(l limitUsage) float64 { return float64(l.Evicted) })},
	{"rate_limit_shared_requests_total", counter, []string{"route", "by"},
		"Requests that this node allowed under a rate limit shared by all nodes. owner: by quota of the key's owner. share: by this node's share of the rate.",
		func(s *snapshot, add addSeries) {
			for _, l := range s.limits {
				if l.shared {
					add(float64(l.passed.ByQuota), l.route, "owner")
					add(float64(l.passed.ByShare), l.route, "share")
				}
			}
		}},
	{"rate_limit_lent_requests_total", counter, []string{"route"}, "Requests that all nodes allowed by quota of this node.",
		func(s *snapshot, add addSeries) {
			for _, l := range s.limits {
				if l.shared {
					add(float64(l.used), l.route)
				}
			}
		}},
	{"rate_limit_owners_away", gauge, nil, "Other nodes that do not respond to requests for rate limit quota.",
		func(s *snapshot, add addSeries) {
			if s.serving {
				add(float64(s.node.quotas.owners.Unreachable()))
			}
		}},

	{"mirrored_requests_total", counter, []string{"route", "result"},
		"Copies of requests for the route's mirror. sent: the mirror has responded. dropped: the copy was not sent, because of its length, a slow mirror or the memory budget. failed: there was no response.",
		func(s *snapshot, add addSeries) {
			for _, r := range s.mirrored {
				c := r.Mirror().Counts()
				add(float64(c.Sent), r.Name(), "sent")
				add(float64(c.Dropped), r.Name(), "dropped")
				add(float64(c.Failed), r.Name(), "failed")
			}
		}},

	{"circuit_breaker_requests", gauge, []string{"route", "state"},
		"Requests and upgraded connections of routes with a circuit breaker. running: in progress. pending: waiting for a permit.",
		func(s *snapshot, add addSeries) {
			for _, b := range s.breakers {
				add(float64(b.Requests), b.route, "running")
				add(float64(b.Pending), b.route, "pending")
			}
		}},
	{"circuit_breaker_rejected_total", counter, []string{"route", "reason"},
		"Requests rejected with 503 by a circuit breaker. full: at once. timeout: after waiting for a permit.",
		func(s *snapshot, add addSeries) {
			for _, b := range s.breakers {
				add(float64(b.Refused), b.route, "full")
				add(float64(b.Expired), b.route, "timeout")
			}
		}},
}

// forUses returns the function that adds one value for each use of the memory budget.
func forUses(value func(used int64, denied uint64) float64) func(*snapshot, addSeries) {
	return func(s *snapshot, add addSeries) {
		if b := s.node.proxy.Memory(); b != nil {
			used, denied := b.Usage()
			for use := range budget.NumUses {
				add(value(used[use], denied[use]), use.String())
			}
		}
	}
}

// forBackends returns the function that adds one value for each backend.
func forBackends(value func(upstream.Counters) uint64) func(*snapshot, addSeries) {
	return func(s *snapshot, add addSeries) {
		for address, c := range s.backends {
			add(float64(value(c)), address)
		}
	}
}

// forLimits returns the function that adds one value for each route with a rate limit.
func forLimits(value func(limitUsage) float64) func(*snapshot, addSeries) {
	return func(s *snapshot, add addSeries) {
		for _, l := range s.limits {
			add(value(l), l.route)
		}
	}
}

func oneIf(condition bool) float64 {
	if condition {
		return 1
	}
	return 0
}
