// Package judge decides whether one set of traffic is worse than another.
//
// [Pair] compares two sets, for the watch after an apply and for deploys. [Comparison] applies the same
// sequential test to the routes of two groups of nodes, for waves, and corrects for differences between
// nodes.
//
// The package is pure: it has no clock, connections or goroutines.
package judge

import (
	"time"

	"github.com/pyserve/pyserve/control/counts"
)

// Counts holds the counters of a set of requests.
type Counts = counts.Counts

// Sample holds a node's counters since its process started.
type Sample struct {
	Node string
	// Updated is set if the node serves the new revision.
	Updated bool
	// Uptime is the process's age. A decrease means that the node restarted.
	Uptime time.Duration
	// All covers all requests, including unrouted ones.
	All Counts
	// Routes holds the counts by route name.
	Routes map[string]Counts
	// Partial is set if Routes omits some routes that had requests.
	Partial bool
}

// Verdict is the result of a comparison.
type Verdict uint8

const (
	// Inconclusive means that the updated nodes have served too few requests.
	Inconclusive Verdict = iota
	// NotWorse means that no regression was found, and enough requests were served since the last update to
	// detect a broken route.
	NotWorse
	// Worse means that the new revision breaks or slows down a route.
	Worse
)

func (v Verdict) String() string {
	switch v {
	case NotWorse:
		return "not worse"
	case Worse:
		return "worse"
	}
	return "too little traffic to compare"
}

// Metric is a quantity by which nodes are compared.
type Metric uint8

const (
	// Errors are responses with a status of 500 or more, and responses aborted by a backend.
	Errors Metric = iota
	// ClientErrors are the other responses that are not successes: 4xx statuses, equivalent gRPC
	// statuses and unexpected redirects.
	ClientErrors
	// Slow requests took longer than most of the route's requests did before the rollout.
	Slow

	measures = iota // number of metrics that are measured as a share of a route's requests

	// Lost requests no longer match their original route and receive a 4xx response instead.
	Lost Metric = iota - 1
)

// Result is a verdict with its reason.
type Result struct {
	Verdict Verdict
	// Reason describes the regression or, if none was found, which routes had enough traffic to be compared.
	Reason string
	// Route is the route that determined the verdict, or "" for the aggregate of all requests.
	Route string
	// Metric, Updated and Others hold the measurements that support a Worse verdict. Updated and Others cover
	// the same period.
	Metric          Metric
	Updated, Others Share
}

// Share is the fraction of requests that failed or were slow, expressed as a count and a total.
type Share struct{ Bad, Requests uint64 }
