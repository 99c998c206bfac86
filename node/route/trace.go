package route

// Step is the result of a lookup for one host name, one wildcard, or the rules for all hosts.
type Step[T any] struct {
	// Host is a name, a wildcard, or "" for all hosts.
	Host string
	// Priority is the priority of the rules. A host has one step for each priority.
	Priority int32
	// Found reports whether a rule matched, which ends the lookup.
	Found bool
	// Value is the value of the matching rule, if Found.
	Value T
	// Missed lists the rules that would have won had their conditions matched.
	Missed []Miss[T]
}

// Miss is a rule that matches the host and path but fails a condition.
type Miss[T any] struct {
	Value T
	// Reason describes the failed condition, such as "the method is not GET or POST".
	Reason string
}

// maxMissed is the maximum length of Step.Missed.
const maxMissed = 10

// Trace returns the steps that Lookup takes for the same arguments. Hosts without rules are omitted, so the
// result is empty if no rule applies to the host.
func (t *Table[T]) Trace(host, path []byte, r Request) []Step[T] {
	var steps []Step[T]
	l := lookup{request: r, host: host, path: path, budget: t.budget}
	for _, at := range t.searchOrder(host, path) {
		step := Step[T]{Host: at.host, Priority: at.priority}
		l.onMiss = func(rule int32, cond *conditions, miss int) {
			if len(step.Missed) < maxMissed {
				step.Missed = append(step.Missed, Miss[T]{Value: t.values[rule], Reason: cond.reason(miss)})
			}
		}
		if rule := t.findIn(at.hostRules, path, &l); rule >= 0 && l.budget >= 0 {
			step.Found, step.Value = true, t.values[rule]
			return append(steps, step)
		}
		steps = append(steps, step)
	}
	return steps
}
