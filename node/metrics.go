package node

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/telemetry/meter"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// metric declares a metric and reads its values.
type metric struct {
	name   string // without the prefix "pyserve_"
	kind   prometheus.ValueType
	labels []string
	help   string
	// values calls add for each series. It must not retain s.
	values func(s *snapshot, add addSeries)
}

// addSeries adds a series. Label values are in the order of metric.labels.
type addSeries func(value float64, labels ...string)

const (
	gauge   = prometheus.GaugeValue
	counter = prometheus.CounterValue
)

// metrics declares all of this package's metrics. To add a metric, add an entry here. Per-request metrics are
// in package meter.
var metrics = []metric{
	{"revision", gauge, nil, "Revision of the live configuration, or 0 if there is none.",
		func(s *snapshot, add addSeries) { add(float64(s.node.Applied().GetRevision())) }},

	{"certificate_expiry_timestamp_seconds", gauge, []string{"name", "source"},
		"Certificate expiry as a Unix timestamp, for the 100 that expire first. source: file, acme or local.", certificateExpiries},
	{"certificate_lifetime_seconds", gauge, []string{"name", "source"},
		"Length of the validity period of the same certificates.", certificateLifetimes},

	{"logins_total", counter, []string{"route", "result"},
		"Logins with auth.oidc. result: success, forbidden, invalid_callback, denied, code_rejected, " +
			"provider_failed, client_rejected, invalid_token or session_too_large.", loginCounts},
	{"tls_handshake_failures_total", counter, []string{"listener", "reason"},
		"Failed TLS handshakes of clients, except over HTTP/3. reason: closed, timeout, not_tls, rejected_by_client, " +
			"no_certificate, incompatible, or client_certificate_ followed by missing, expired, untrusted or revoked.",
		func(s *snapshot, add addSeries) { s.node.handshakes.each(add) }},

	{"client_connections_limit", gauge, nil,
		"Maximum concurrent client connections, including tunnels. Derived from the open file limit.",
		func(s *snapshot, add addSeries) { add(float64(s.node.limit.Max())) }},
	{"client_connections_free", gauge, nil, "Remaining capacity for client connections.",
		func(s *snapshot, add addSeries) { add(float64(s.node.limit.Free())) }},

	{"memory_budget_bytes", gauge, nil, "Memory budget for traffic, set by --max-memory.",
		func(s *snapshot, add addSeries) {
			if b := s.node.proxy.Memory(); b != nil {
				add(float64(b.Limit()))
			}
		}},
	{"memory_used_bytes", gauge, []string{"use"}, "Memory claimed from the budget.",
		forUses(func(used int64, _ uint64) float64 { return float64(used) })},
	{"memory_denied_total", counter, []string{"use"},
		"Claims denied by the memory budget. windows: a transfer was slowed down. " +
			"encoders: a response was sent uncompressed. " +
			"copies: a request was not mirrored or not kept for a retry. bodies: a buffered body had to wait. requests: a request got 503.",
		forUses(func(_ int64, denied uint64) float64 { return float64(denied) })},

	{"cache_bytes", gauge, nil, "Memory used by the response cache.",
		func(s *snapshot, add addSeries) { add(float64(s.node.proxy.Cache().Stats().Bytes)) }},
	{"cache_limit_bytes", gauge, nil,
		"Current limit of the cache: 90% of server.cache.max_bytes, or less under memory pressure.",
		func(s *snapshot, add addSeries) { add(float64(s.node.proxy.Cache().Stats().Limit)) }},
	{"cache_responses", gauge, nil, "Responses in the cache.",
		func(s *snapshot, add addSeries) { add(float64(s.node.proxy.Cache().Stats().Responses)) }},
	{"cache_evictions_total", counter, nil, "Entries evicted from the cache.",
		func(s *snapshot, add addSeries) { add(float64(s.node.proxy.Cache().Stats().Evictions)) }},

	{"tunnels", gauge, nil, "Open WebSockets, other upgraded connections, and connections of TCP routes.",
		func(s *snapshot, add addSeries) { add(float64(s.node.tunnels.Len())) }},
	{"tcp_connections", gauge, []string{"route"}, "Open connections of a TCP route.",
		func(s *snapshot, add addSeries) {
			if live := s.node.live.Load(); live != nil {
				for name, r := range live.tcp {
					add(float64(r.Connections()), name)
				}
			}
		}},
	{"tunnel_bytes_total", counter, []string{"direction"}, "Bytes forwarded by tunnels.",
		func(s *snapshot, add addSeries) {
			add(float64(s.tunnels.ToBackend.Bytes), "to_backend")
			add(float64(s.tunnels.ToClient.Bytes), "to_client")
		}},
	{"websocket_messages_total", counter, []string{"direction"}, "WebSocket messages forwarded, excluding control frames.",
		func(s *snapshot, add addSeries) {
			add(float64(s.tunnels.ToBackend.Messages), "to_backend")
			add(float64(s.tunnels.ToClient.Messages), "to_client")
		}},

	{"write_batches_total", counter, nil, "System calls that submitted a batch of socket writes; see --write-batching.",
		func(s *snapshot, add addSeries) { batches, _ := s.node.batcher.Totals(); add(float64(batches)) }},
	{"batched_writes_total", counter, nil, "Socket writes submitted in batches.",
		func(s *snapshot, add addSeries) { _, writes := s.node.batcher.Totals(); add(float64(writes)) }},

	{"event_loop_tasks", gauge, []string{"loop"},
		"HTTP/1.1 connections and HTTP/2 requests on an event loop; see --event-loops.",
		forLoops(func(l loop.Stats) float64 { return float64(l.Tasks) })},
	{"event_loop_operations_total", counter, []string{"loop"}, "Socket reads and writes performed by an event loop.",
		forLoops(func(l loop.Stats) float64 { return float64(l.Operations) })},
	{"event_loop_lag_seconds_total", counter, []string{"loop"},
		"Time that checks waited for an event loop. Divide by pyserve_event_loop_checks_total for the mean lag.",
		forLoops(func(l loop.Stats) float64 { return l.Lag.Seconds() })},
	{"event_loop_checks_total", counter, []string{"loop"},
		"Checks of an event loop, up to 40 per second while it is in use.",
		forLoops(func(l loop.Stats) float64 { return float64(l.Checks) })},
	{"event_loop_stalls_total", counter, []string{"loop"},
		"Tasks moved off an event loop because they held it for over 25 ms, for example under CPU throttling.",
		forLoops(func(l loop.Stats) float64 { return float64(l.Stalls) })},

	{"access_log_written_total", counter, nil, "Requests written to the access log.",
		func(s *snapshot, add addSeries) {
			if l := s.node.accessLog; l != nil {
				add(float64(l.Written()))
			}
		}},
	{"access_log_dropped_total", counter, nil,
		"Requests missing from the access log because its queue was full or a write failed.",
		func(s *snapshot, add addSeries) {
			if l := s.node.accessLog; l != nil {
				add(float64(l.Dropped()))
			}
		}},

	{"trace_spans_exported_total", counter, nil, "Spans accepted by the tracing collector.",
		func(s *snapshot, add addSeries) {
			if exported, _ := s.node.traces.Counts(); s.traced {
				add(float64(exported))
			}
		}},
	{"trace_spans_dropped_total", counter, nil,
		"Spans lost because the tracing collector was unreachable, too slow, or rejected them.",
		func(s *snapshot, add addSeries) {
			if _, dropped := s.node.traces.Counts(); s.traced {
				add(float64(dropped))
			}
		}},

	{"listener_connections", gauge, []string{"listener"}, "Open client connections per listener, excluding tunnels.",
		func(s *snapshot, add addSeries) {
			if live := s.node.live.Load(); live != nil {
				for _, l := range live.services {
					add(float64(l.connections()), model.ListenerDisplayName(l.name))
				}
			}
		}},
	{"proxy_protocol_connections_total", counter, []string{"header"},
		"Connections that must begin with a PROXY protocol header. " +
			"refused: closed because the header was missing or malformed.",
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

	{"backend_up", gauge, []string{"route", "backend"},
		"1 if the backend is healthy or its health is unknown. 0 if it is unhealthy, ejected or draining.", backendUp},
	{"backend_endpoints", gauge, []string{"route", "backend", "state"},
		"Endpoints of a host name, SRV name or service.", endpointCounts},
	{"endpoint_up", gauge, []string{"route", "backend", "endpoint"},
		"1 if the endpoint is healthy or its health is unknown. Absent for backends with over 100 endpoints.", endpointUp},
	{"endpoint_requests_total", counter, []string{"backend", "endpoint"},
		"Requests sent to the endpoint. Absent for backends with over 100 endpoints.", endpointRequests},
	{"route_fails_open", gauge, []string{"route"},
		"1 if one of the route's pools has too few healthy backends and also uses unhealthy ones. " +
			"Absent for single-backend routes.",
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
	{"backend_connections_reused_total", counter, []string{"backend"}, "Requests sent on a reused connection.",
		forBackends(func(c upstream.Counters) uint64 { return c.Reused })},
	{"backend_connect_failures_total", counter, []string{"backend"}, "Failed attempts to connect to the backend.",
		forBackends(func(c upstream.Counters) uint64 { return c.ConnectFailures })},
	{"backend_requests_total", counter, []string{"backend"}, "Requests sent to the backend, including retries.",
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
		"Probe results from other nodes rejected as malformed, spoofed or excessive.",
		func(s *snapshot, add addSeries) { add(float64(s.health.Refused)) }},
	{"health_decisions_total", counter, []string{"by"},
		"Backend health transitions, by cause. own_connections: the backend was avoided because requests could not connect.",
		func(s *snapshot, add addSeries) {
			add(float64(s.health.Majority), "majority")
			add(float64(s.health.OwnProbes), "own_probes")
			add(float64(s.health.ConnectFailures), "own_connections")
		}},
	{"outlier_ejections_total", counter, []string{"by"},
		"Backends ejected by outlier detection, by cause. too_many: skipped because of max_ejection_percent.",
		func(s *snapshot, add addSeries) {
			add(float64(s.ejections.Own), "own_requests")
			add(float64(s.ejections.Remote), "other_nodes")
			add(float64(s.ejections.Capped), "too_many")
		}},

	{"rate_limited_requests_total", counter, []string{"route"}, "Requests rejected by the route's rate limit.",
		forLimits(func(l limitUsage) float64 { return float64(l.Limited) })},
	{"rate_limit_keys", gauge, []string{"route"}, "Keys, usually clients, tracked by the rate limit.",
		forLimits(func(l limitUsage) float64 { return float64(l.Keys) })},
	{"rate_limit_keys_forgotten_total", counter, []string{"route"},
		"Keys evicted because the rate limit's table was full.",
		forLimits(func(l limitUsage) float64 { return float64(l.Evicted) })},
	{"rate_limit_shared_requests_total", counter, []string{"route", "by"},
		"Requests this node allowed under a cluster-wide rate limit. owner: using quota from the key's owner. " +
			"share: using this node's share of the rate.",
		func(s *snapshot, add addSeries) {
			for _, l := range s.limits {
				if l.shared {
					add(float64(l.passed.ByQuota), l.route, "owner")
					add(float64(l.passed.ByShare), l.route, "share")
				}
			}
		}},
	{"rate_limit_lent_requests_total", counter, []string{"route"},
		"Requests allowed across the cluster using this node's quota.",
		func(s *snapshot, add addSeries) {
			for _, l := range s.limits {
				if l.shared {
					add(float64(l.used), l.route)
				}
			}
		}},
	{"rate_limit_owners_away", gauge, nil, "Nodes that are not responding to rate limit quota requests.",
		func(s *snapshot, add addSeries) {
			if s.serving {
				add(float64(s.node.quotas.owners.Unreachable()))
			}
		}},

	{"mirrored_requests_total", counter, []string{"route", "result"},
		"Mirrored requests. sent: the mirror responded. " +
			"dropped: not sent because of its size, a slow mirror or the memory budget. failed: no response.",
		func(s *snapshot, add addSeries) {
			for _, r := range s.mirrored {
				c := r.Mirror().Counts()
				add(float64(c.Sent), r.Name(), "sent")
				add(float64(c.Dropped), r.Name(), "dropped")
				add(float64(c.Failed), r.Name(), "failed")
			}
		}},

	{"circuit_breaker_requests", gauge, []string{"route", "state"},
		"Requests and upgraded connections of routes with a circuit breaker. running: in progress. " +
			"pending: waiting for a permit.",
		func(s *snapshot, add addSeries) {
			for _, b := range s.breakers {
				add(float64(b.Requests), b.route, "running")
				add(float64(b.Pending), b.route, "pending")
			}
		}},
	{"circuit_breaker_share", gauge, []string{"route"},
		"This node's current share of max_requests, for circuit breakers with cluster scope.",
		func(s *snapshot, add addSeries) {
			for _, b := range s.breakers {
				if b.ClusterScope {
					add(float64(b.Share), b.route)
				}
			}
		}},
	{"circuit_breaker_rejected_total", counter, []string{"route", "reason"},
		"Requests rejected with 503 by a circuit breaker. full: immediately. timeout: after waiting for a permit.",
		func(s *snapshot, add addSeries) {
			for _, b := range s.breakers {
				add(float64(b.Refused), b.route, "full")
				add(float64(b.Expired), b.route, "timeout")
			}
		}},
}

// forUses returns a metric.values function with one series per memory budget category (budget.Use).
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

// forBackends returns a metric.values function with one series per backend.
func forBackends(value func(upstream.Counters) uint64) func(*snapshot, addSeries) {
	return func(s *snapshot, add addSeries) {
		for address, c := range s.backends {
			add(float64(value(c)), address)
		}
	}
}

// forLimits returns a metric.values function with one series per rate-limited route.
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

func forLoops(value func(loop.Stats) float64) func(*snapshot, addSeries) {
	return func(s *snapshot, add addSeries) {
		all := s.node.loops.Stats()
		if all == nil { // loops are off
			all = make([]loop.Stats, 1)
		}
		for i, l := range all {
			add(value(l), strconv.Itoa(i+1))
		}
	}
}
