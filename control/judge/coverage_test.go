package judge

import (
	"regexp"
	"strings"
	"testing"
)

func TestReasonDescribesTheComparison(t *testing.T) {
	for _, test := range []struct {
		rate  float64 // requests per second per node
		quiet int     // number of routes with 1% of the usual traffic
		want  string
	}{
		{rate: 100, want: `^\d+ requests on nodes with the new revision; every route with traffic was compared$`},
		{rate: 300, quiet: 5, want: `; 5 of 10 routes with traffic were compared; too few requests for /5, /6, /7 and 2 more$`},
		{rate: 0.3, want: `^\d+ requests on nodes with the new revision; no route had enough traffic to compare$`},
		{rate: 1e-9, want: `^no requests on nodes with the new revision, so nothing was compared$`},
	} {
		w := newWorld(1, 3, 10, test.rate, noise{})
		for _, r := range w.routes[10-test.quiet:] {
			r.requests /= 100
		}
		if o := w.rollOut(40); !regexp.MustCompile(test.want).MatchString(o.Reason) {
			t.Errorf("%g requests per second: %s: %s", test.rate, o.Verdict, o.Reason)
		}
	}
}

func TestTooLittleTrafficNeverClaimsFullCoverage(t *testing.T) {
	for seconds := 1; seconds <= 20; seconds++ {
		o := newWorld(1, 4, 2, 100, noise{}).rollOut(seconds)
		if o.Verdict == Inconclusive && strings.Contains(o.Reason, "every route") {
			t.Errorf("after %d s: the verdict is %s, but the reason is %q", seconds, o.Verdict, o.Reason)
		}
	}
}

func TestReasonsDoNotNameOtherOwnersRoutes(t *testing.T) {
	for name, b := range map[string]breakage{"quiet": {}, "failing": {errors: 1}, "lost": {lost: true}} {
		w := newWorld(1, 3, 4, 300, noise{})
		w.foreign = func(route string) bool { return route == "/3" }
		if w.routes[3].broken = b; name == "quiet" {
			w.routes[3].requests /= 1000
		}
		o := w.rollOut(40)
		if strings.Contains(o.Reason, "/3") || (o.Verdict == Worse) == (name == "quiet") {
			t.Errorf("%s route: got %s: %s", name, o.Verdict, o.Reason)
		}
	}
}
