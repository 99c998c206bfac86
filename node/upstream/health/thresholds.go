package health

import (
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// thresholds turns probe results into a verdict. It has no clock or lock; a single goroutine drives it.
type thresholds struct {
	verdict upstream.Verdict
	// opposing counts consecutive results that contradict the verdict.
	opposing                     uint32
	healthyAfter, unhealthyAfter uint32
	// wasHealthy is set once the backend has been healthy. Until then a single success suffices, since the
	// backend is still starting up.
	wasHealthy bool
}

func newThresholds(c *resourcev1.HealthCheck, v upstream.Verdict) *thresholds {
	return &thresholds{
		verdict:        v,
		healthyAfter:   max(1, c.GetHealthyThreshold()),
		unhealthyAfter: max(1, c.GetUnhealthyThreshold()),
		wasHealthy:     v.State == upstream.Healthy,
	}
}

// observe records a probe result: a failure reason, or "" for a success. It reports whether the state or reason
// changed.
func (j *thresholds) observe(reason string, now time.Time) (changed bool) {
	state, enough := upstream.Healthy, j.healthyAfter
	if !j.wasHealthy {
		enough = 1
	}
	if reason != "" {
		state, enough = upstream.Unhealthy, j.unhealthyAfter
	}
	if state == j.verdict.State {
		j.opposing = 0
		changed = reason != j.verdict.Reason
		j.verdict.Reason = reason
		return changed
	}
	j.opposing++
	if j.verdict.State != upstream.Unknown && j.opposing < enough {
		return false
	}
	j.opposing = 0
	j.verdict = upstream.Verdict{State: state, Reason: reason, Since: now}
	j.wasHealthy = j.wasHealthy || state == upstream.Healthy
	return true
}
