// Package evidence decides during a rollout whether nodes with the new revision serve worse than nodes with the old one. It compares
// what both groups have counted over the same seconds, for each route.
//
// The package is pure: it has no clock, no connections and no goroutines. It does not decide which node gets the revision, and when.
//
// Order of calls: [New] before the first node commits; [Comparison.Observe] with samples of all compared nodes every second or two, at least
// once before the first node commits, and until the rollout ends.
package evidence

import "time"

// Counts are the requests that one node has counted since its start, for one route or for all.
type Counts struct {
	Requests uint64
	// Errors are the responses with a status of 500 or more, and those that a backend broke off. Requests that the client cancelled
	// are no errors.
	Errors uint64
	// NoResponse are the Errors to which no backend responded.
	NoResponse uint64
	// ClientErrors are the responses with a status of 400 to 499.
	ClientErrors uint64
	// Durations are the numbers of requests by duration. Every sample has the same buckets, the shortest first.
	Durations []uint64
}

// Sample is what one node has counted since its process started.
type Sample struct {
	Node string
	// Updated means that the node serves the new revision.
	Updated bool
	// Uptime is the time since the process started. A shorter one than in the previous sample means that the node has restarted.
	Uptime time.Duration
	// All are the requests of all routes, and those without a route.
	All Counts
	// Routes are the counts by the route's name.
	Routes map[string]Counts
	// Partial means that Routes lacks some routes that have requests.
	Partial bool
}

// Verdict is the result of a comparison.
type Verdict uint8

const (
	// Inconclusive: the nodes with the new revision have served too few requests to tell.
	Inconclusive Verdict = iota
	// NotWorse: they have served enough requests since the last node was updated, and a broken route would have been noticed.
	NotWorse
	// Worse: the new revision breaks a route, or makes it slower.
	Worse
)

func (v Verdict) String() string {
	switch v {
	case NotWorse:
		return "not worse"
	case Worse:
		return "worse"
	}
	return "too little traffic to tell"
}

// Metric is what the nodes are compared by.
type Metric uint8

const (
	// Errors are responses with a status of 500 or more, and those that a backend broke off.
	Errors Metric = iota
	// ClientErrors are responses with a status of 400 to 499.
	ClientErrors
	// Slow are requests that took longer than most requests of the route did before the rollout.
	Slow

	measures = iota // those that are shares of a route's requests

	// Lost are requests that no longer reach their route, and get a status of 400 to 499 elsewhere.
	Lost Metric = iota - 1
)

// Result is a verdict with its reason.
type Result struct {
	Verdict Verdict
	// Reason says for people what is worse, or which routes were compared.
	Reason string
	// Route is the route that decided; empty: all requests together.
	Route string
	// Metric, Updated and Others are the figures behind Worse: of the nodes with the new revision, and of the others at the same time.
	Metric          Metric
	Updated, Others Share
}

// Share is how many of some requests were bad.
type Share struct{ Bad, Requests uint64 }
