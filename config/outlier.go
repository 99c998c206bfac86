package config

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The bounds of outlier detection. An ejection that is shorter than a request has no effect. A backend that needs more
// than a day should be deleted from the document.
const (
	leastEjection, mostEjection             = 100 * time.Millisecond, 24 * time.Hour
	leastOutlierWindow, mostOutlierWindow   = time.Second, time.Hour
	mostConsecutive, mostMinimumRequests    = 10_000, 1_000_000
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

var outlierSection = section[resourcev1.OutlierDetection]{
	form: "a mapping such as {consecutive_failures: 5, base_ejection_time: 30s}",
	keys: []key[resourcev1.OutlierDetection]{
		{name: "consecutive_failures", form: "number, 0 to 10000", initial: "5", about: "the number of consecutive failures that ejects a backend; 0: disabled",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) {
				r.count(v, mostConsecutive, &o.ConsecutiveFailures)
			}},
		{name: "failure_percent", form: "number, 0 to 100", initial: "0", about: "the percentage of failed requests that ejects a backend; 0: disabled",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) { r.count(v, 100, &o.FailurePercent) }},
		{name: "minimum_requests", form: "number, 0 to 1000000", initial: "20", about: "the number of requests within `interval` that `failure_percent` needs",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) {
				r.count(v, mostMinimumRequests, &o.MinimumRequests)
			}},
		{name: "interval", form: "time, 1s to 1h", initial: "10s", about: "the period over which `failure_percent` is measured; each period without an ejection shortens the next one by `base_ejection_time`",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) {
				r.durationInto(v, leastOutlierWindow, mostOutlierWindow, &o.Interval)
			}},
		{name: "base_ejection_time", form: "time, 100ms to 24h", initial: "30s", about: "the duration of the first ejection; the second lasts twice as long, the third three times, and so on",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) {
				r.durationInto(v, leastEjection, mostEjection, &o.BaseEjectionTime)
			}},
		{name: "max_ejection_time", form: "time, 100ms to 24h", initial: "5m", about: "the maximum duration of an ejection; if `base_ejection_time` is longer, it is the default",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) {
				r.durationInto(v, leastEjection, mostEjection, &o.MaxEjectionTime)
			}},
		{name: "max_ejection_percent", form: "number, 0 to 100", initial: "50", about: "the maximum percentage of the route's backends that are ejected at a time, rounded down: none of one, one of three",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) { r.count(v, 100, &o.MaxEjectionPercent) }},
		{name: "panic_percent", form: "number, 0 to 100", initial: "0", about: "if health checks and ejections would leave no backend, or a smaller percentage than this, ejections are ignored",
			read: func(r *reader, v value, o *resourcev1.OutlierDetection) { r.count(v, 100, &o.PanicPercent) }},
	},
}

// outlierDetection reads an outlier_detection section. Missing keys have their defaults.
func (r *reader) outlierDetection(v value) (*resourcev1.OutlierDetection, bool) {
	before := r.errorCount()
	o := defaultOutlierDetection()
	outlierSection.read(r, v, o)
	if r.errorCount() != before {
		return nil, false
	}
	switch base := o.BaseEjectionTime.AsDuration(); {
	case o.MaxEjectionTime == nil:
		o.MaxEjectionTime = durationpb.New(max(base, defaultMaxEjection))
	case o.MaxEjectionTime.AsDuration() < base:
		r.errorf(v, "max_ejection_time is shorter than base_ejection_time, which is %s: write at least that, or delete max_ejection_time", visible.Duration(base))
		return nil, false
	}
	if o.ConsecutiveFailures == 0 && o.FailurePercent == 0 {
		r.warnf(v, "ejects no backend: write consecutive_failures or failure_percent, or delete the section")
	}
	return o, true
}

// count reads a number from 0 to most.
func (r *reader) count(v value, most uint32, into *uint32) {
	if n, ok := r.integer(v, 0, most); ok {
		*into = n
	}
}

func (r *reader) durationInto(v value, least, most time.Duration, into **durationpb.Duration) {
	if d, ok := r.duration(v, least, most); ok {
		*into = durationpb.New(d)
	}
}
