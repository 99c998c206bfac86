package main

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/node/agent"
	"github.com/pyserve/pyserve/node/agent/peer"
)

// gossipMetrics collects member counts and dropped gossip messages.
type gossipMetrics struct {
	current          func() *cluster.Cluster // returns nil until this process has joined
	members, dropped *prometheus.Desc
}

func newGossipMetrics(of func() *cluster.Cluster) *gossipMetrics {
	return &gossipMetrics{
		current: of,
		members: prometheus.NewDesc("pyserve_gossip_members",
			"Cluster members with a valid voucher from a control node, including this member.",
			[]string{"role", "state"}, nil),
		dropped: prometheus.NewDesc("pyserve_gossip_dropped_total", "Gossip messages that were rejected or lost by this member.",
			[]string{"reason"}, nil),
	}
}

// Describe implements prometheus.Collector.
func (g *gossipMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- g.members
	out <- g.dropped
}

// Collect implements prometheus.Collector.
func (g *gossipMetrics) Collect(out chan<- prometheus.Metric) {
	c := g.current()
	if c == nil {
		return
	}
	counts := map[[2]string]int{}
	for _, m := range c.Members() {
		counts[[2]string{m.Role.String(), m.State.String()}]++
	}
	for labels, n := range counts {
		out <- prometheus.MustNewConstMetric(g.members, prometheus.GaugeValue, float64(n), labels[0], labels[1])
	}
	for reason, n := range c.Dropped() {
		out <- prometheus.MustNewConstMetric(g.dropped, prometheus.CounterValue, float64(n), reason)
	}
}

// peerMetrics exports metrics for the bundle fetches that nodes make when no control node is reachable.
type peerMetrics struct {
	agent            *agent.Agent
	server           *peer.Server
	fetched, refused *prometheus.Desc
}

func newPeerMetrics(a *agent.Agent, s *peer.Server) *peerMetrics {
	return &peerMetrics{
		agent: a, server: s,
		fetched: prometheus.NewDesc("pyserve_peer_fetches_total",
			"Attempts to fetch a newer config from other nodes, by result.", []string{"result"}, nil),
		refused: prometheus.NewDesc("pyserve_peer_refused_total",
			"Connections and calls from other nodes that were rejected because this node was busy.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (p *peerMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- p.fetched
	out <- p.refused
}

// Collect implements prometheus.Collector.
func (p *peerMetrics) Collect(out chan<- prometheus.Metric) {
	for result, n := range p.agent.PeerFetches() {
		out <- prometheus.MustNewConstMetric(p.fetched, prometheus.CounterValue, float64(n), result)
	}
	out <- prometheus.MustNewConstMetric(p.refused, prometheus.CounterValue, float64(p.server.Rejected()))
}
