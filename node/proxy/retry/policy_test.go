package retry

import (
	"testing"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestAllows(t *testing.T) {
	policy := New(&resourcev1.Retries{Attempts: 2, Statuses: []uint32{503, 504}, ConnectFailure: true}, 0)
	statuses := New(&resourcev1.Retries{Attempts: 2, Statuses: []uint32{503}}, 0)
	response := func(status int) Result { return Result{Attempt: 1, Status: status, Idempotent: true} }
	silence := Result{Attempt: 1, Status: 502, Idempotent: true, Failed: true}
	with := func(r Result, change func(*Result)) Result { change(&r); return r }
	late := func(r *Result) { r.Status, r.TimedOut = 504, true }
	begun := func(r *Result) { r.Responded = true }
	post := func(r *Result) { r.Idempotent = false }
	unsent := func(r *Result) { r.Idempotent, r.Unsent = false, true }
	second := func(r *Result) { r.Attempt = 2 }
	third := func(r *Result) { r.Attempt = 3 }
	for name, c := range map[string]struct {
		result                        Result
		byDefault, policy, byStatuses bool
	}{
		"a status of the list":          {response(503), false, true, true},
		"a status beyond the list":      {response(500), false, false, false},
		"a status that no bit is for":   {response(999), false, false, false},
		"no response":                   {silence, true, true, false},
		"no response to a POST":         {with(silence, post), false, false, false},
		"no connection for a POST":      {with(silence, unsent), true, true, false},
		"a timeout":                     {with(silence, late), false, true, false},
		"a broken response":             {with(silence, begun), false, false, false},
		"no response the second time":   {with(silence, second), false, true, false},
		"no response the third time":    {with(silence, third), false, false, false},
		"a status of the list, a third": {with(response(503), third), false, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			for _, p := range []struct {
				name   string
				policy *Policy
				want   bool
			}{
				{"the default", nil, c.byDefault},
				{"the policy", policy, c.policy},
				{"the policy without connection failures", statuses, c.byStatuses},
			} {
				if got := p.policy.Allows(c.result); got != p.want {
					t.Errorf("%s allows a retry: %t", p.name, got)
				}
			}
		})
	}
}

func TestInheritContinuesTheBudget(t *testing.T) {
	before := New(&resourcev1.Retries{Attempts: 1}, time.Hour)
	for before.Acquire() {
	}
	next := New(&resourcev1.Retries{Attempts: 2}, time.Hour)
	next.Inherit(nil)
	if !next.Acquire() {
		t.Fatal("a new policy has no budget")
	}
	next.Inherit(before)
	if next.Acquire() || next.attempts != 2 {
		t.Error("the new policy did not inherit the budget, and that alone")
	}
	(*Policy)(nil).Inherit(before)
}
