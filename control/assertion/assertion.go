// Package assertion runs a config's assertions on nodes, for apply, test and deploy. It repeats those that
// fail, and compares them with what is serving. Package node/assertion sends the requests.
package assertion

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// Timeout limits all attempts of all assertions of a run.
	Timeout = 30 * time.Second
	// attemptTimeout exceeds the time in which a node starts and finishes all jobs.
	attemptTimeout = 20 * time.Second
	// margin is the part of a command's timeout that is left for the response.
	margin = 500 * time.Millisecond
)

// Hint ends the message for a change that too little traffic has left unproven.
const Hint = "; only server.assertions can test a change without traffic"

// pauses holds the delay before each attempt. The last outlasts a short hiccup of a backend.
var pauses = [...]time.Duration{0, 50 * time.Millisecond, 750 * time.Millisecond}

// ErrNoNode is returned if no node can run assertions.
var ErrNoNode = errors.New("no node of version 0.5.0 or later is connected and has the config")

// A Sender sends a command to a node, and returns its result.
type Sender func(ctx context.Context, node string, m *fleetv1.NodeCommand) (*fleetv1.NodeResult, error)

// Run describes the assertions of one owner, and where to run them.
type Run struct {
	Send Sender
	// Nodes lists the nodes that have the config. Each attempt begins with the next one.
	Nodes []string
	// Team is the owner, or empty for the cluster. Teams names all teams.
	Team  string
	Teams []string

	// Config is what is tested. Prepared is its digest if the nodes have staged it, and nil if they serve it.
	Config     *model.Resources
	Prepared   []byte
	Assertions []*fleetv1.Assertion
	// Secrets holds the values that results must not show.
	Secrets model.Secrets

	// Service and Members, if set, test each assertion that reaches the service on each of these members.
	Service string
	Members []string

	// Active, if set, is the config that the nodes serve. A failure is compared with the result of the
	// same assertion in ActiveAssertions, which a service's serving members respond to.
	Active           *model.Resources
	ActiveAssertions []*fleetv1.Assertion
}

// job is one assertion for one member, with its latest result.
type job struct {
	Result
	assertion int
	member    string
	ran       bool
	baseline  *job // the same assertion on the live generation, or nil
}

func (j *job) pending() bool { return !j.ran || j.Failure != "" }

// Do runs the assertions, and returns a result for each, or for each member of those that reach the
// service. The error is [ErrNoNode] or the cause of ctx.
func (r *Run) Do(ctx context.Context) ([]Result, error) {
	jobs := r.jobs()
	limited, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	for attempt, pause := range pauses {
		tested := pendingJobs(jobs)
		if len(tested) == 0 || backoff.Sleep(limited, pause) != nil {
			break
		}

		var baselines []*job
		for _, j := range tested {
			if attempt > 0 && j.baseline != nil && !slices.Contains(baselines, j.baseline) {
				baselines = append(baselines, j.baseline)
			}
		}
		var group sync.WaitGroup
		group.Go(func() { r.attempt(limited, attempt, pendingJobs(baselines), true) }) // no result excuses nothing
		err := r.attempt(limited, attempt, tested, false)
		group.Wait()
		if attempt == 0 && errors.Is(err, ErrNoNode) && ctx.Err() == nil {
			return nil, err
		}
	}
	r.compareEndpoints(limited, jobs)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	var results []Result
	for _, j := range jobs {
		if j.Failure != "" && j.baseline != nil && j.baseline.ran && j.baseline.Failure != "" {
			j.FailedBefore = true
		}
		if !j.missed {
			results = append(results, j.Result)
		}
	}
	return results, nil
}

// compareEndpoints repeats a baseline that held on the endpoint that failed, since it may have reached
// another endpoint of a route that is partly down. A changed route may use an endpoint for the first time.
func (r *Run) compareEndpoints(ctx context.Context, jobs []*job) {
	var baselines []*job
	for _, j := range jobs {
		failedAlone := j.Failure != "" && j.baseline != nil && !j.baseline.pending()
		if failedAlone && r.Service == "" && j.Backend != "" && r.isUnchanged(j.Route) {
			j.baseline = &job{assertion: j.baseline.assertion, member: j.Backend}
			baselines = append(baselines, j.baseline)
		}
	}

	for attempt := range 2 {
		r.attempt(ctx, attempt, pendingJobs(baselines), true) // no result excuses nothing
	}
}

func (r *Run) isUnchanged(route string) bool {
	before, after := r.Active.Routes[route], r.Config.Routes[route]
	return before != nil && proto.Equal(before, after) && maps.EqualFunc(
		maps.Collect(r.Active.PoolsOf(before)), maps.Collect(r.Config.PoolsOf(after)),
		func(a, b *resourcev1.Pool) bool { return proto.Equal(a, b) })
}

func (r *Run) jobs() (jobs []*job) {
	members := r.Members
	if r.Service == "" {
		members = []string{""}
	}

	for i, a := range r.Assertions {
		var baseline *job
		if at := indexOfSame(r.ActiveAssertions, a); at >= 0 && r.Active != nil {
			baseline = &job{assertion: at}
		}
		for _, member := range members {
			result := Result{Assertion: a, Index: i, Backend: member, Failure: "did not run in time"}
			jobs = append(jobs, &job{Result: result, assertion: i, member: member, baseline: baseline})
		}
	}
	return jobs
}

// indexOfSame finds an assertion that differs from a at most in its position and secrets, or returns -1.
func indexOfSame(all []*fleetv1.Assertion, a *fleetv1.Assertion) int {
	equal := func(other *fleetv1.Assertion) bool { return model.EqualAssertions(a, other) }
	if at := slices.IndexFunc(all, equal); at >= 0 {
		return at
	}

	a = model.WithoutSecrets(a)
	return slices.IndexFunc(all, func(other *fleetv1.Assertion) bool {
		return equal(model.WithoutSecrets(other))
	})
}

func pendingJobs(jobs []*job) []*job {
	return slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return !j.pending() })
}

// attempt runs the jobs once, on the first node that can, and stores their results. With active, they
// refer to the active config.
func (r *Run) attempt(ctx context.Context, number int, jobs []*job, active bool) error {
	if len(jobs) == 0 {
		return nil
	}
	m := &fleetv1.AssertionRun{
		Assertions: r.Assertions, Prepared: r.Prepared, Team: r.Team, Teams: r.Teams, Service: r.Service,
	}
	config := r.Config
	if active {
		m.Assertions, m.Prepared, config = r.ActiveAssertions, nil, r.Active
	}
	for _, j := range jobs {
		m.Jobs = append(m.Jobs, &fleetv1.AssertionJob{Assertion: uint32(j.assertion), Member: j.member})
	}

	failure := ErrNoNode
	for i := range r.Nodes {
		node := r.Nodes[(number+i)%len(r.Nodes)]
		outcomes, err := r.send(ctx, node, m)
		if len(outcomes) == len(jobs) {
			pending := toBeIssued(config)
			for i, j := range jobs {
				j.record(outcomes[i], node, pending, r.Secrets)
			}
			return nil
		}
		if err != nil {
			failure = err
		}
	}

	for _, j := range jobs {
		if !j.ran {
			j.Failure = fmt.Sprintf("did not run: %v", failure)
		}
	}
	return failure
}

// send returns no outcomes if the node is too old or lacks the bundle.
func (r *Run) send(
	ctx context.Context, node string, m *fleetv1.AssertionRun,
) ([]*fleetv1.AssertionOutcome, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	if time.Until(deadline) <= 2*margin {
		return nil, fmt.Errorf("all assertions together have %s", Timeout)
	}

	command := &fleetv1.NodeCommand{Assertions: &fleetv1.AssertionRun{ // an abandoned command may still be sent
		Assertions: m.Assertions, Jobs: m.Jobs, Prepared: m.Prepared, Team: m.Team, Teams: m.Teams,
		Service: m.Service, Timeout: durationpb.New(time.Until(deadline) - margin),
	}}
	result, err := r.Send(ctx, node, command)
	return result.GetAssertions().GetOutcomes(), err
}
