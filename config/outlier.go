package config

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Outlier detection bounds. An ejection shorter than a request has no effect, and a backend that needs more
// than a day should be removed from the config.
const (
	minEjection, maxEjection                = 100 * time.Millisecond, 24 * time.Hour
	minOutlierWindow, maxOutlierWindow      = time.Second, time.Hour
	maxConsecutive, maxMinimumRequests      = 10_000, 1_000_000
	defaultBaseEjection, defaultMaxEjection = 30 * time.Second, 5 * time.Minute
)

func defaultOutlierDetection() *resourcev1.OutlierDetection {
	return &resourcev1.OutlierDetection{
		ConsecutiveFailures: 5, BaseEjectionTime: durationpb.New(defaultBaseEjection), MaxEjectionPercent: 50,
		MinimumRequests: 20, Interval: durationpb.New(10 * time.Second),
	}
}

func noOutlierDetection() *resourcev1.OutlierDetection {
	o := defaultOutlierDetection()
	o.ConsecutiveFailures, o.MaxEjectionTime = 0, durationpb.New(defaultMaxEjection)
	return o
}

type outlierDecoder struct{ *syntax.Reader }

var outlierSection = section[outlierDecoder, resourcev1.OutlierDetection]{
	Form: "a mapping such as {consecutive_failures: 5, base_ejection_time: 30s}",
	Keys: []key[outlierDecoder, resourcev1.OutlierDetection]{
		{Name: "consecutive_failures", Form: "number, 0 to 10000", Default: "5",
			Doc: "the number of consecutive failures required to eject a backend; 0 disables this check",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, maxConsecutive, &o.ConsecutiveFailures)
			}},
		{Name: "failure_percent", Form: "number, 0 to 100", Default: "0",
			Doc: "the failure percentage at which a backend is ejected; 0 disables this check",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, 100, &o.FailurePercent)
			}},
		{Name: "minimum_requests", Form: "number, 0 to 1000000", Default: "20",
			Doc: "the minimum number of requests per `interval` for `failure_percent` to apply",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, maxMinimumRequests, &o.MinimumRequests)
			}},
		{Name: "interval", Form: "duration, 1s to 1h", Default: "10s",
			Doc: "the window over which `failure_percent` is measured; " +
				"each window without an ejection shortens the next ejection by `base_ejection_time`",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minOutlierWindow, maxOutlierWindow, &o.Interval)
			}},
		{Name: "base_ejection_time", Form: "duration, 100ms to 24h", Default: "30s",
			Doc: "the base ejection duration, multiplied by the number of ejections",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minEjection, maxEjection, &o.BaseEjectionTime)
			}},
		{Name: "max_ejection_time", Form: "duration, 100ms to 24h", Default: "5m",
			Doc: "the maximum duration of an ejection; the default is raised to `base_ejection_time` if that is longer",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.DurationInto(v, minEjection, maxEjection, &o.MaxEjectionTime)
			}},
		{Name: "max_ejection_percent", Form: "number, 0 to 100", Default: "50",
			Doc: "the maximum percentage of the route's backends ejected at once, rounded down: with 50, " +
				"one of three backends can be ejected, but not a sole backend",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) {
				r.CountInto(v, 100, &o.MaxEjectionPercent)
			}},
		{Name: "panic_percent", Form: "number, 0 to 100", Default: "0",
			Doc: "the panic threshold: ejections are ignored if, together with failed health checks, " +
				"they would leave no backends or less than this percentage",
			Read: func(r outlierDecoder, v value, o *resourcev1.OutlierDetection) { r.CountInto(v, 100, &o.PanicPercent) }},
	},
}

// decode reads an outlier_detection section, using defaults for omitted keys.
func (r outlierDecoder) decode(v value) (*resourcev1.OutlierDetection, bool) {
	before := r.ErrorCount()
	o := defaultOutlierDetection()
	outlierSection.Read(r, v, o)
	if r.ErrorCount() != before {
		return nil, false
	}
	switch base := o.BaseEjectionTime.AsDuration(); {
	case o.MaxEjectionTime == nil:
		o.MaxEjectionTime = durationpb.New(max(base, defaultMaxEjection))
	case o.MaxEjectionTime.AsDuration() < base:
		r.Errorf(v, "max_ejection_time is shorter than base_ejection_time (%s): "+
			"increase it, or remove max_ejection_time",
			visible.Duration(base))
		return nil, false
	}
	if o.ConsecutiveFailures == 0 && o.FailurePercent == 0 {
		r.Warnf(v, "never ejects a backend: set consecutive_failures or failure_percent, or remove the section")
	}
	return o, true
}
