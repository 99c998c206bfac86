package route

// Step is the result of a lookup for one host name, one wildcard, or the rules for all hosts.
type Step[T any] struct {
	// Host is a name, "*." and a name, or "" for the rules for all hosts.
	Host string
	// Found means that a rule matches, and the lookup ends here.
	Found bool
	// Value is the value of the matching rule, if Found.
	Value T
	// Missed are the rules that would have won if their conditions had matched.
	Missed []Miss[T]
}

// Miss is a rule whose host and path match, but not its conditions.
type Miss[T any] struct {
	Value T
	// Reason describes the failed condition, such as "the method is not GET or POST".
	Reason string
}

// maxMissed limits Step.Missed.
const maxMissed = 10

// Trace returns the steps of Lookup for the same arguments, to explain its result. It leaves out hosts without rules, so the result is
// empty if no rule is for such a host.
func (t *Table[T]) Trace(host, path []byte, r Request) []Step[T] {
	var steps []Step[T]
	l := lookup{request: r, budget: t.budget}
	into := func(name string, c hostRules, known bool) (found bool) {
		if !known || len(path) == 0 || path[0] != '/' {
			return false
		}
		step := Step[T]{Host: name}
		l.onMiss = func(rule int32, cond *conditions, miss int) {
			if len(step.Missed) < maxMissed {
				step.Missed = append(step.Missed, Miss[T]{Value: t.values[rule], Reason: cond.reason(miss)})
			}
		}
		if rule := t.findIn(c, path, &l); rule >= 0 && l.budget >= 0 {
			step.Found, step.Value = true, t.values[rule]
		}
		steps = append(steps, step)
		return step.Found
	}
	if c, known := t.hosts[string(host)]; into(string(host), c, known) {
		return steps
	}
	for end := t.nextWildcard(host); end != nil; end = t.nextWildcard(end) {
		if c, known := t.wildcards[string(end)]; into("*."+string(end), c, known) {
			return steps
		}
	}
	into("", t.anyHost, !t.anyHost.empty())
	return steps
}
