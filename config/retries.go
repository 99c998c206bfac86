package config

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxAttempts is the maximum number of retries of one request. More would only add load to backends that are down.
	maxAttempts = 10
	// maxBudgetPercent allows maxAttempts retries of every request, so it is no limit.
	maxBudgetPercent = 100 * maxAttempts
	// connectFailure is the only value of `on` that is not a status.
	connectFailure = "connect_failure"
	// The statuses that can be retried: those of errors.
	leastRetried, mostRetried = 400, 599
)

func defaultRetries() *resourcev1.Retries {
	return &resourcev1.Retries{Attempts: 2, ConnectFailure: true, Statuses: []uint32{502, 503, 504}, BudgetPercent: 20}
}

func noRetries() *resourcev1.Retries {
	t := defaultRetries()
	t.Attempts = 0
	return t
}

var retriesSection = section[resourcev1.Retries]{
	form: "a mapping such as {attempts: 2, on: [connect_failure, 503]}",
	keys: []key[resourcev1.Retries]{
		{name: "attempts", form: "number, 0 to 10", initial: "2", about: "the maximum number of retries of a request, each to another backend if possible; 0: none",
			read: func(r *reader, v value, t *resourcev1.Retries) { r.count(v, maxAttempts, &t.Attempts) }},
		{name: "on", form: "list of connect_failure, of statuses, 400 to 599, such as 503, 5xx or 502-504, and of gRPC statuses such as unavailable", initial: "[connect_failure, 502, 503, 504]", about: "the failures after which a request is retried; a gRPC call is retried after the gRPC statuses in the list, if the response has no message",
			read: func(r *reader, v value, t *resourcev1.Retries) { r.retriedOn(v, t) }},
		{name: "per_try_timeout", form: "time, 1ms to 8784h, or 0s", initial: "0s", about: "how long one attempt may take until the response header, including the connect; 0s: only `timeouts` apply",
			read: func(r *reader, v value, t *resourcev1.Retries) { r.timeLimitInto(v, &t.PerTryTimeout) }},
		{name: "budget_percent", form: "number, 0 to 1000", initial: "20", about: "the maximum number of retries per hundred requests of the route, counted by each node; ten retries in ten seconds are always allowed",
			read: func(r *reader, v value, t *resourcev1.Retries) { r.count(v, maxBudgetPercent, &t.BudgetPercent) }},
	},
}

// retries reads a retries section. Missing keys have their defaults.
func (r *reader) retries(v value) (*resourcev1.Retries, bool) {
	before := r.errorCount()
	t := defaultRetries()
	retriesSection.read(r, v, t)
	return t, r.errorCount() == before
}

// retriedOn reads the failures that are retried. They are sorted, because their order has no meaning.
func (r *reader) retriedOn(v value, t *resourcev1.Retries) {
	if isNull(v.node) {
		return
	}
	t.ConnectFailure, t.Statuses = false, nil
	before := r.errorCount()
	ok := r.list(r.words(v), "a list such as [connect_failure, 503]", func(item value) {
		first, last, known := r.retriedStatuses(item)
		if known && first == 0 {
			t.ConnectFailure = true
			return
		}
		for status := first; known && status <= last; status++ {
			if !slices.Contains(t.Statuses, status) {
				t.Statuses = append(t.Statuses, status)
			} else if first == last {
				r.warnf(item, "%d is listed twice", status)
			}
		}
	})
	if ok && !t.ConnectFailure && len(t.Statuses) == 0 && r.errorCount() == before {
		r.warnf(v, "the list is empty, so no request is retried: write attempts: 0 if that is intended")
	}
	slices.Sort(t.Statuses)
}

// retryWords translates the names that nginx, Envoy and Traefik have for failures. "0" is connect_failure.
var retryWords = map[string]string{
	connectFailure: "0", "connect-failure": "0", "error": "0", "reset": "0", "timeout": "504", "invalid_header": "502", "gateway-error": "502-504",
}

// retriedStatuses reads a range of statuses, a gRPC status, or connect_failure, for which it returns 0.
func (r *reader) retriedStatuses(v value) (first, last uint32, ok bool) {
	if r.schema != nil {
		r.recordsShape(v, func() shape { return numberShape(leastRetried, mostRetried) })
		r.recordsShape(v, func() shape { return textShape })
		return 0, 0, false
	}
	if v.node.Tag != stringTag {
		first, ok = r.integer(v, leastRetried, mostRetried)
		return first, first, ok
	}
	text := strings.ToLower(v.node.Value)
	text = cmp.Or(retryWords[text], strings.TrimPrefix(text, "http_"))
	if text == "0" {
		return 0, 0, true
	}
	if status := grpcStatus(text); status > 0 {
		return status, status, true
	}
	statuses, err := parseStatusRange(text)
	switch guess := visible.Nearest(text, append([]string{connectFailure}, lowerCase(model.GRPCStatuses[1:])...)); {
	case err == nil && statuses.First >= leastRetried:
		return statuses.First, statuses.Last, true
	case err == nil:
		r.errorf(v, "%s is not the status of an error: write statuses from %d to %d", quote(v.node.Value), leastRetried, mostRetried)
	case guess != "":
		r.errorf(v, "%s is not valid here: did you mean %s?", quote(v.node.Value), guess)
	default:
		r.errorf(v, "%s is not valid here: write connect_failure, statuses such as 503, 5xx or 502-504, or gRPC statuses such as unavailable", quote(v.node.Value))
	}
	return 0, 0, false
}

// timeLimitInto reads a time limit. It leaves into unset for 0, which means no limit.
func (r *reader) timeLimitInto(v value, into **durationpb.Duration) {
	var d time.Duration
	if r.timeLimit(v, &d); d > 0 {
		*into = durationpb.New(d)
	}
}
