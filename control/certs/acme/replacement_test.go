package acme

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/config/model"
)

func TestReplacementIsOrderedWhenDue(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca, now := newFakeCA(), time.Now()
		f := withFakeCAs(t, nil, ca)
		f.settings.Replacements = map[string]model.Replacement{
			"now.example.com":   {Expires: now.Add(40 * day)},
			"later.example.com": {Due: now.Add(10 * day), Expires: now.Add(40 * day)},
		}
		e, _ := f.run()
		advance(10*day - time.Minute)
		f.wantIssuer("now.example.com", ca)
		ca.wantCalls(t, "new", 1)

		advance(2 * time.Minute)
		f.wantIssuer("later.example.com", ca)

		// Removing the files causes no order.
		f.reconfigure(e, func(s *Settings) {
			s.Replacements, s.Names = nil, []string{"later.example.com", "now.example.com"}
		})
		ca.wantCalls(t, "new", 2)
	})
}

func TestFailedReplacementIsCoveredUntilTheFileExpires(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ca := newFakeCA()
		ca.validate = func(string) bool { return false }
		f := withFakeCAs(t, nil, ca)
		f.settings.Replacements = map[string]model.Replacement{
			"a.example.com": {Expires: time.Now().Add(2 * day)},
		}
		e, _ := f.run()

		for _, covered := range []bool{true, false} {
			advance(30 * time.Hour)
			if s := e.States()[0]; !s.Failed || s.Covered != covered {
				t.Errorf("got %+v, want a failure that is covered: %v", s, covered)
			}
		}
	})
}
