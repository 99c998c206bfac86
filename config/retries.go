package config

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxAttempts is the maximum number of retries per request. More would only add load to failing backends.
	maxAttempts = 10
	// maxBudgetPercent is the upper bound of the retry budget. It allows maxAttempts retries for every request,
	// and so is effectively unlimited.
	maxBudgetPercent = 100 * maxAttempts
	// connectFailure is the only value of retries.on that is not a status.
	connectFailure = "connect_failure"
	// Only error statuses can be retried.
	minRetryStatus, maxRetryStatus = 400, 599
)

func defaultRetries() *resourcev1.Retries {
	return &resourcev1.Retries{Attempts: 2, ConnectFailure: true, Statuses: []uint32{502, 503, 504}, BudgetPercent: 20}
}

func noRetries() *resourcev1.Retries {
	t := defaultRetries()
	t.Attempts = 0
	return t
}

type retriesDecoder struct{ *syntax.Reader }

var retriesSection = section[retriesDecoder, resourcev1.Retries]{
	Form: "a mapping such as {attempts: 2, on: [connect_failure, 503]}",
	Keys: []key[retriesDecoder, resourcev1.Retries]{
		{Name: "attempts", Form: "number, 0 to 10", Default: "2",
			Doc:  "the maximum number of retries per request, each to a different backend if possible; 0 disables retries",
			Read: func(r retriesDecoder, v value, t *resourcev1.Retries) { r.CountInto(v, maxAttempts, &t.Attempts) }},
		{Name: "on", Form: "list of connect_failure, statuses from 400 to 599 (503, 5xx, " +
			"502-504) and gRPC statuses (unavailable)", Default: "[connect_failure, 502, 503, 504]",
			Doc: "the failures that trigger a retry; " +
				"a gRPC call is retried on a listed gRPC status only if the response contains no message",
			Read: func(r retriesDecoder, v value, t *resourcev1.Retries) { r.retriedOn(v, t) }},
		{Name: "per_try_timeout", Form: "duration, 1ms to 8784h, or 0s", Default: "0s",
			Doc:  "the timeout of each attempt, from connecting to the response headers; with 0s, only `timeouts` apply",
			Read: func(r retriesDecoder, v value, t *resourcev1.Retries) { r.timeLimitInto(v, &t.PerTryTimeout) }},
		{Name: "budget_percent", Form: "number, 0 to 1000", Default: "20",
			Doc: "the maximum number of retries as a percentage of the route's requests, per node; " +
				"ten retries in ten seconds are always allowed",
			Read: func(r retriesDecoder, v value, t *resourcev1.Retries) {
				r.CountInto(v, maxBudgetPercent, &t.BudgetPercent)
			}},
	},
}

// decode reads a retries section, using defaults for omitted keys.
func (r retriesDecoder) decode(v value) (*resourcev1.Retries, bool) {
	before := r.ErrorCount()
	t := defaultRetries()
	retriesSection.Read(r, v, t)
	return t, r.ErrorCount() == before
}

// retriedOn reads the retry conditions and sorts them, since their order is insignificant.
func (r retriesDecoder) retriedOn(v value, t *resourcev1.Retries) {
	if syntax.IsNull(v.Node) {
		return
	}
	t.ConnectFailure, t.Statuses = false, nil
	before := r.ErrorCount()
	ok := r.List(r.Words(v), "a list such as [connect_failure, 503]", func(item value) {
		first, last, known := r.retriedStatuses(item)
		if known && first == 0 {
			t.ConnectFailure = true
			return
		}
		for status := first; known && status <= last; status++ {
			if !slices.Contains(t.Statuses, status) {
				t.Statuses = append(t.Statuses, status)
			} else if first == last {
				r.Warnf(item, "%d is listed twice", status)
			}
		}
	})
	if ok && !t.ConnectFailure && len(t.Statuses) == 0 && r.ErrorCount() == before {
		r.Warnf(v, "empty list disables retries: set attempts: 0 if that is intended")
	}
	slices.Sort(t.Statuses)
}

// retryWords maps the retry condition names of nginx, Envoy and Traefik to status codes or ranges. "0" stands
// for connect_failure.
var retryWords = map[string]string{
	connectFailure: "0", "connect-failure": "0", "error": "0", "reset": "0", "timeout": "504", "invalid_header": "502",
	"gateway-error": "502-504",
}

// retriedStatuses reads an HTTP status range, a gRPC status, or connect_failure. For connect_failure, first and
// last are 0.
func (r retriesDecoder) retriedStatuses(v value) (first, last uint32, ok bool) {
	if r.Recording() {
		r.RecordsShape(v, func() shape { return syntax.NumberShape(minRetryStatus, maxRetryStatus) })
		r.RecordsShape(v, func() shape { return syntax.TextShape })
		return 0, 0, false
	}
	if v.Node.Tag != syntax.StringTag {
		first, ok = r.Uint32(v, minRetryStatus, maxRetryStatus)
		return first, first, ok
	}
	text := strings.ToLower(v.Node.Value)
	text = cmp.Or(retryWords[text], strings.TrimPrefix(text, "http_"))
	if text == "0" {
		return 0, 0, true
	}
	if status := grpcStatus(text); status > 0 {
		return status, status, true
	}
	statuses, err := parseStatusRange(text)
	switch guess := visible.Nearest(text, append([]string{connectFailure}, lowerCase(model.GRPCStatuses[1:])...)); {
	case err == nil && statuses.First >= minRetryStatus:
		return statuses.First, statuses.Last, true
	case err == nil:
		r.Errorf(v, "%s is not an error status: expected statuses from %d to %d",
			quote(v.Node.Value), minRetryStatus, maxRetryStatus)
	case guess != "":
		r.Errorf(v, "%s is not valid here: did you mean %s?", quote(v.Node.Value), guess)
	default:
		r.Errorf(v, "%s is not valid here: "+
			"expected connect_failure, statuses such as 503, 5xx or 502-504, or gRPC statuses such as unavailable",
			quote(v.Node.Value))
	}
	return 0, 0, false
}

// timeLimitInto reads a timeout. Zero means no limit and leaves *into unset.
func (r retriesDecoder) timeLimitInto(v value, into **durationpb.Duration) {
	var d time.Duration
	if timeoutsDecoder(r).timeLimit(v, &d); d > 0 {
		*into = durationpb.New(d)
	}
}

// grpcStatus returns the code of the named gRPC error status, or 0 if unknown. It accepts hyphens, as Envoy
// does.
func grpcStatus(name string) uint32 {
	name = strings.ReplaceAll(strings.ToUpper(name), "-", "_")
	return uint32(max(slices.Index(model.GRPCStatuses[:], name), 0))
}

func lowerCase(names []string) []string {
	lower := make([]string, len(names))
	for i, name := range names {
		lower[i] = strings.ToLower(name)
	}
	return lower
}
