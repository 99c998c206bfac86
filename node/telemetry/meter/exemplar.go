package meter

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// exemplarAge is the minimum age at which an exemplar is replaced, which avoids an allocation for every traced
// request.
const exemplarAge = time.Second

// exemplars holds a recent traced request for each bucket, or nil.
type exemplars [len(bounds) + 1]atomic.Pointer[exemplar]

type exemplar struct {
	trace string
	took  time.Duration
	ended time.Time
}

// Traced records a request, already counted by Ended, as the exemplar of its duration histogram bucket. trace is
// the trace ID.
func (r *Route) Traced(shard uint32, took time.Duration, ended time.Time, trace []byte) {
	all := r.ensure(shard)
	if all.exemplars.Load() == nil {
		all.exemplars.CompareAndSwap(nil, new(exemplars))
	}
	place := &all.exemplars.Load()[bucket(took)]
	if last := place.Load(); last == nil || ended.Sub(last.ended) >= exemplarAge {
		place.Store(&exemplar{string(trace), max(took, 0), ended})
	}
}

// withExemplars adds the exemplars to a histogram. Only the OpenMetrics format shows them. e may be nil.
func (e *exemplars) withExemplars(histogram prometheus.Metric) prometheus.Metric {
	if e == nil {
		return histogram
	}
	var all []prometheus.Exemplar
	for i := range e {
		if one := e[i].Load(); one != nil {
			all = append(all, prometheus.Exemplar{
				Value: one.took.Seconds(), Labels: prometheus.Labels{"trace_id": one.trace}, Timestamp: one.ended,
			})
		}
	}
	if len(all) == 0 {
		return histogram // the first exemplar is still being stored
	}
	return prometheus.MustNewMetricWithExemplars(histogram, all...)
}
