package health

import (
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	"pgregory.net/rapid"
)

// Each case is a sequence of results: "." is a success, a letter is a failure. Below each result is the
// verdict after it: "?" unknown, "+" healthy, otherwise the letter of the reason.
func TestThresholds(t *testing.T) {
	for _, c := range []struct {
		name             string
		healthy          uint32
		unhealthy        uint32
		results, verdict string
	}{
		{"the first success decides", 2, 3, ".", "+"},
		{"the first failure decides", 2, 3, "a", "a"},
		{"failures up to the threshold", 2, 3, ".aaa", "+++a"},
		{"a success between starts the count again", 2, 3, ".aa.aaa", "++++++a"},
		{"successes up to the threshold", 2, 3, ".aaa..", "+++aa+"},
		{"a failure between starts the count again", 2, 3, ".aaa.a..", "+++aaaa+"},
		{"one success is enough for a backend that was never healthy", 2, 3, "aa.", "aa+"},
		{"the newest reason counts", 2, 3, "aba", "aba"},
		{"the reason that crossed the threshold", 2, 3, ".abc", "+++c"},
		{"thresholds of one", 1, 1, ".a.a", "+a+a"},
		{"thresholds left out are one", 0, 0, ".a.a", "+a+a"},
	} {
		t.Run(c.name, func(t *testing.T) {
			j := newThresholds(&resourcev1.HealthCheck{HealthyThreshold: c.healthy, UnhealthyThreshold: c.unhealthy}, upstream.Verdict{})
			var got strings.Builder
			for i, r := range c.results {
				before := j.verdict
				changed := j.observe(strings.TrimLeft(string(r), "."), time.Unix(int64(i), 0))
				if moved := before != j.verdict; moved != changed {
					t.Errorf("result %d: changed is %v, from %v to %v", i, changed, before, j.verdict)
				}
				if stateMoved := before.State != j.verdict.State; stateMoved != j.verdict.Since.Equal(time.Unix(int64(i), 0)) {
					t.Errorf("result %d: since %v, the state changed: %v", i, j.verdict.Since, stateMoved)
				}
				got.WriteString(letter(j.verdict))
			}
			if got.String() != c.verdict {
				t.Errorf("results %s give %s, want %s", c.results, got.String(), c.verdict)
			}
		})
	}
}

func letter(v upstream.Verdict) string {
	switch v.State {
	case upstream.Unknown:
		return "?"
	case upstream.Healthy:
		return "+" + v.Reason // the reason must be empty
	default:
		return v.Reason
	}
}

// For any sequence of results, the last sufficiently long run of equal results determines the state.
func TestStateFollowsLastRunReachingThreshold(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		up, down := rapid.Uint32Range(1, 4).Draw(t, "up"), rapid.Uint32Range(1, 4).Draw(t, "down")
		j := newThresholds(&resourcev1.HealthCheck{HealthyThreshold: up, UnhealthyThreshold: down}, upstream.Verdict{})
		want, run, last, known := upstream.Unknown, uint32(0), false, false
		for i, ok := range rapid.SliceOfN(rapid.Bool(), 1, 40).Draw(t, "results") {
			if i == 0 || ok != last {
				run = 0
			}
			run, last = run+1, ok
			reason := ""
			if !ok {
				reason = "down"
			}
			switch {
			case ok && (!known || run >= up):
				want, known = upstream.Healthy, true
			case !ok && (i == 0 || run >= down):
				want = upstream.Unhealthy
			}
			j.observe(reason, time.Time{})
			if j.verdict.State != want {
				t.Fatalf("result %d: %v, want %v", i, j.verdict.State, want)
			}
		}
	})
}
