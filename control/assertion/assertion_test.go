package assertion

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newRun returns a run of a staged config on two nodes. respond returns the outcome of each job.
func newRun(assertions int, respond func(node string, staged bool) *fleetv1.AssertionOutcome) *Run {
	r := &Run{Nodes: []string{"n1", "n2"}, Config: &model.Resources{}, Prepared: []byte{1}}
	for i := range assertions {
		r.Assertions = append(r.Assertions, &fleetv1.Assertion{Url: fmt.Sprint("https://shop.test/", i)})
	}

	var mu sync.Mutex
	r.Send = func(_ context.Context, node string, m *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
		mu.Lock()
		defer mu.Unlock()
		all := &fleetv1.AssertionOutcomes{}
		for range m.GetAssertions().GetJobs() {
			if o := respond(node, m.GetAssertions().GetPrepared() != nil); o != nil {
				all.Outcomes = append(all.Outcomes, o)
			}
		}
		return &fleetv1.NodeResult{Assertions: all}, nil
	}
	return r
}

func outcome(fails bool) *fleetv1.AssertionOutcome {
	if fails {
		return &fleetv1.AssertionOutcome{Status: 500, Route: "shop", Failure: "expected status 2xx, got 500"}
	}
	return &fleetv1.AssertionOutcome{Status: 200, Route: "shop"}
}

func mustDo(t *testing.T, r *Run) []Result {
	t.Helper()
	results, err := r.Do(t.Context())
	if err != nil || len(results) != len(r.Assertions) {
		t.Fatalf("got %d results and error %v, want %d results", len(results), err, len(r.Assertions))
	}
	return results
}

func TestBackgroundErrorsFailNothing(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		random, errors := rand.New(rand.NewPCG(1, 2)), 0
		run := newRun(20, func(string, bool) *fleetv1.AssertionOutcome {
			o := outcome(random.IntN(100) == 0)
			errors += min(len(o.Failure), 1)
			return o
		})

		for range 100 {
			if i := slices.IndexFunc(mustDo(t, run), func(r Result) bool { return r.Failure != "" }); i >= 0 {
				t.Fatalf("assertion %d failed", i)
			}
		}
		if errors < 10 {
			t.Errorf("got only %d background errors", errors)
		}
	})
}

func TestFailureIsRepeatedOnAnotherNode(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var nodes []string
		run := newRun(1, func(node string, _ bool) *fleetv1.AssertionOutcome {
			nodes = append(nodes, node)
			return outcome(true)
		})
		if got := mustDo(t, run)[0]; got.Failure == "" || !slices.Equal(nodes, []string{"n1", "n2", "n1"}) {
			t.Errorf("got %+v after attempts on %v, want a failure after n1, n2 and n1", got, nodes)
		}
	})
}

func TestOnlyTheSameFailingAssertionExcuses(t *testing.T) {
	for name, test := range map[string]struct {
		active *fleetv1.AssertionOutcome // nil if the node cannot run it
		url    string
		want   bool
	}{
		"fails too":         {outcome(true), "https://shop.test/0", true},
		"holds":             {outcome(false), "https://shop.test/0", false},
		"another assertion": {outcome(true), "https://shop.test/other", false},
		"does not run":      {nil, "https://shop.test/0", false},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			run := newRun(1, func(_ string, staged bool) *fleetv1.AssertionOutcome {
				if staged {
					return outcome(true)
				}
				return test.active
			})
			run.Active, run.ActiveAssertions = run.Config, []*fleetv1.Assertion{{Url: test.url, Line: 9}}
			if got := mustDo(t, run)[0].FailedBefore; got != test.want {
				t.Errorf("%s: got FailedBefore %v, want %v", name, got, test.want)
			}
		})
	}
}

func TestOlderNodesArePassedOver(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		run := newRun(1, func(node string, _ bool) *fleetv1.AssertionOutcome {
			return map[string]*fleetv1.AssertionOutcome{"n2": outcome(false)}[node]
		})
		if got := mustDo(t, run)[0]; got.Failure != "" || got.Node != "n2" {
			t.Errorf("got %+v, want a success on n2", got)
		}

		run.Nodes = run.Nodes[:1]
		if _, err := run.Do(t.Context()); !errors.Is(err, ErrNoNode) {
			t.Errorf("got %v, want ErrNoNode", err)
		}
	})
}

func TestAssertionsThatDoNotRunInTimeFail(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		run := newRun(2, nil)
		run.Send = func(ctx context.Context, _ string, _ *fleetv1.NodeCommand) (*fleetv1.NodeResult, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}

		began := time.Now()
		for _, r := range mustDo(t, run) {
			if !strings.HasPrefix(r.Failure, "did not run") {
				t.Errorf("got failure %q, want one that says that it did not run", r.Failure)
			}
		}
		if took := time.Since(began); took != Timeout {
			t.Errorf("took %s, want %s", took, Timeout)
		}
	})
}

func TestResultsShowNoSecret(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		run := newRun(1, func(string, bool) *fleetv1.AssertionOutcome {
			return &fleetv1.AssertionOutcome{Status: 302, Failure: "got", Actual: "/?key=top+secret\x1b"}
		})
		run.Secrets = model.Secrets{"top secret": true}
		if got := mustDo(t, run)[0].String(); strings.ContainsAny(got, "+\x1b") ||
			!strings.Contains(got, "/?key=") {
			t.Errorf("got %q", got)
		}
	})
}
