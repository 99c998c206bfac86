package status

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pyserve/pyserve/control/apply/waves"
	"github.com/pyserve/pyserve/control/problems"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// collector computes the metrics from the current status at each scrape.
type collector struct {
	status    *Status
	leads     *prometheus.Desc
	writable  *prometheus.Desc
	controls  *prometheus.Desc
	revision  *prometheus.Desc
	converged *prometheus.Desc
	nodes     *prometheus.Desc
	rollout   *prometheus.Desc
	wave      *prometheus.Desc
	stale     *prometheus.Desc
	problems  *prometheus.Desc
}

// Collector returns a collector for this control node's metrics.
func (s *Status) Collector() prometheus.Collector {
	return &collector{
		status: s,
		leads:  prometheus.NewDesc("pyserve_control_leads", "1 if this control node is the leader, otherwise 0.", nil, nil),
		writable: prometheus.NewDesc("pyserve_control_disk_writable",
			"1 if this control node can write to its disk, otherwise 0.", nil, nil),
		controls: prometheus.NewDesc("pyserve_control_controls",
			"Number of control nodes in the cluster, including this one.", nil, nil),
		revision: prometheus.NewDesc("pyserve_control_revision", "The active revision, or 0 before the first apply.", nil, nil),
		converged: prometheus.NewDesc("pyserve_control_converged",
			"1 if every node serves the active revision, otherwise 0. Only the leader reports it.", nil, nil),
		nodes: prometheus.NewDesc("pyserve_control_nodes", "Nodes by state. Only the leader reports it.",
			[]string{"state"}, nil),
		rollout: prometheus.NewDesc("pyserve_control_rollout",
			"1 for the state of the latest wave rollout, 0 for the other states. Only the leader reports it.",
			[]string{"state"}, nil),
		stale: prometheus.NewDesc("pyserve_control_discovery_stale_seconds",
			"Age of the oldest endpoint list that cannot be updated, or 0 if all are current. Only the leader reports it.",
			nil, nil),
		problems: prometheus.NewDesc("pyserve_control_problems",
			"Number of problems in pyservectl status, without notices. Only the leader reports it.",
			[]string{"kind", "severity"}, nil),
		wave: prometheus.NewDesc("pyserve_control_rollout_wave",
			"The current wave of the running rollout, or 0 if there is none. Only the leader reports it.", nil, nil),
	}
}

// Describe implements [prometheus.Collector].
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.leads
	ch <- c.writable
	ch <- c.controls
	ch <- c.revision
	ch <- c.converged
	ch <- c.nodes
	ch <- c.rollout
	ch <- c.wave
	ch <- c.stale
	ch <- c.problems
}

// Collect implements [prometheus.Collector].
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	leadership := c.status.options.Leadership
	partial, status := leadership.IsFollower(), c.status.Nodes()
	gauge(c.leads, asFloat(leadership.IsLeader()))
	gauge(c.writable, asFloat(leadership.DiskError() == nil))
	gauge(c.controls, float64(len(c.status.options.Store.Replica.OtherServers())+1))
	gauge(c.revision, float64(status.GetRevision()))
	if partial {
		return // avoid double counting in sums across control nodes
	}
	gauge(c.converged, asFloat(status.GetConverged()))
	states := map[operatorv1.NodeState]float64{
		operatorv1.NodeJoining: 0, operatorv1.NodeReady: 0, operatorv1.NodeDraining: 0,
		operatorv1.NodeRejected: 0, operatorv1.NodeDisconnected: 0, operatorv1.NodeLeft: 0,
	}
	for _, node := range status.GetNodes() {
		states[node.NodeState()]++
	}
	for state, n := range states {
		gauge(c.nodes, n, string(state))
	}
	latest := c.status.options.Waves.Status()
	for _, name := range waves.StateNames {
		gauge(c.rollout, asFloat(latest.RolloutState() == name), string(name))
	}
	wave := uint32(0)
	if latest.RolloutState().IsOpen() {
		wave = latest.GetWave()
	}
	gauge(c.wave, float64(wave))
	var age time.Duration
	for _, source := range status.GetStaleSources() {
		age = max(age, time.Since(source.GetSince().AsTime()))
	}
	gauge(c.stale, age.Seconds())
	for class, n := range problems.Count(c.status.options.Problems()) {
		gauge(c.problems, float64(n), class.Kind, class.Severity)
	}
}

func asFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
