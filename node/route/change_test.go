package route

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// keyOf returns a rule without its value.
func keyOf(r Rule[string]) Rule[string] {
	r.Value = ""
	return r
}

// changesFrom returns the changes from one set of rules to another, matched by host, match, path and
// conditions as package node does it.
func changesFrom(old, next []Rule[string]) []Change[string] {
	type name struct {
		match      int32
		path       string
		host       string
		conditions string
	}
	nameOf := func(r *Rule[string]) name {
		n := name{match: int32(r.Match), path: r.Path, conditions: r.Conditions.String()}
		if len(r.Hosts) > 0 {
			n.host = r.Hosts[0]
		}
		return n
	}
	changes := make(map[name]*Change[string])
	for i := range old {
		changes[nameOf(&old[i])] = &Change[string]{Old: &old[i]}
	}
	for i := range next {
		if c := changes[nameOf(&next[i])]; c != nil {
			c.New = &next[i]
		} else {
			changes[nameOf(&next[i])] = &Change[string]{New: &next[i]}
		}
	}
	var all []Change[string]
	for _, c := range changes {
		all = append(all, *c)
	}
	return all
}

// sameResults compares the lookups of two tables.
func sameResults(t *rapid.T, what string, got, want *Table[string]) {
	for range 20 {
		host, path := []byte(someHost.Draw(t, "host")), []byte(somePath.Draw(t, "path"))
		request := someRequest.Draw(t, "request")
		if g, w := got.Trace(host, path, request), want.Trace(host, path, request); !reflect.DeepEqual(g, w) {
			t.Fatalf("%s: %+v for %q on %q: %v, want %v", what, request, path, host, g, w)
		}
		g, ok, _ := got.Lookup(host, path, request)
		if w, wantOK, _ := want.Lookup(host, path, request); g != w || ok != wantOK {
			t.Fatalf("%s: %q on %q is routed to %q, want %q", what, path, host, g, w)
		}
	}
}

func TestChangedTableEqualsACompiledOne(t *testing.T) {
	changed := 0
	rapid.Check(t, func(t *rapid.T) {
		rules := someRules(t)
		table := mustCompile(t, rules)
		for range 4 {
			next := someRules(t)
			for _, r := range rules { // otherwise most rules are removed, and few updates are incremental
				conflicts := func(other Rule[string]) bool { return other.Match == r.Match && other.Path == r.Path }
				if rapid.IntRange(0, 3).Draw(t, "kept") > 0 && !slices.ContainsFunc(next, conflicts) {
					next = append(next, r)
				}
			}
			for i := range next {
				next[i].Value += rapid.SampledFrom([]string{"", "'"}).Draw(t, "value")
			}
			got, ok, err := table.Change(changesFrom(rules, next), func() {})
			if err != nil {
				t.Fatal(err)
			}
			sameResults(t, "the old one", table, mustCompile(t, rules))
			rules = next
			want := mustCompile(t, rules)
			if !ok {
				table = want
				continue
			}
			changed++
			sameResults(t, "the new one", got, want)
			table = got
		}
	})
	if changed == 0 { // usually most of the hundred runs
		t.Error("no table was changed")
	}
}

func mustCompile(t *rapid.T, rules []Rule[string]) *Table[string] {
	table, err := Compile(rules, nil)
	if err != nil {
		t.Fatal(err)
	}
	return table
}

func TestChangeRejectsWhatCompileRejects(t *testing.T) {
	table := compile(t, rule(prefix, "/a"), rule(prefix, "/b"), rule(exact, "/a", "x"))
	for _, wrong := range []Rule[string]{
		rule(prefix, "/a"), rule(prefix, "/c/"), rule(prefix, "/c/../d"),
		rule(exact, "/a", "y", "x"), rule(prefix, "/c", "*"), rule(9, "/c"),
	} {
		other := rule(prefix, "/other")
		_, ok, err := table.Change([]Change[string]{{New: &other}, {New: &wrong}}, func() {})
		_, want := Compile([]Rule[string]{rule(prefix, "/a"), rule(exact, "/a", "x"), wrong}, nil)
		var got, compiled *RuleError
		if !ok || !errors.As(err, &got) || !errors.As(want, &compiled) || got.Index != 1 ||
			got.Field != compiled.Field || got.Reason != compiled.Reason {
			t.Errorf("%+v: %v %v, Compile says %v", keyOf(wrong), ok, err, want)
		}
	}
	if got, _, _ := table.Lookup(nil, []byte("/other"), nil); got != "" {
		t.Error("a refused change has changed the table")
	}
}

func TestUnsupportedChangesReturnNotOK(t *testing.T) {
	table := compile(t, rule(prefix, "/a"), rule(prefix, "/b"), rule(expr, "x"), rule(expr, "y", "h"))
	x, y := rule(expr, "x"), rule(expr, "y", "h")
	lost, another, lostRegex := rule(prefix, "/lost"), rule(prefix, "/a", "h"), rule(expr, "y")
	for name, change := range map[string]Change[string]{
		"a regex of another host":   {Old: &lostRegex},
		"an expression that is not": {Old: &lost, New: &x},
		"a rule that is not":        {Old: &lost},
		"a rule of another host":    {Old: &another},
	} {
		if _, ok, err := table.Change([]Change[string]{change}, func() {}); ok || err != nil {
			t.Errorf("%s: %v %v", name, ok, err)
		}
	}
	replaced := rule(expr, "y", "h")
	replaced.Value = "replaced"
	next, ok, err := table.Change([]Change[string]{{Old: &y, New: &replaced}}, func() {})
	if err != nil || !ok {
		t.Fatal(ok, err)
	}
	if got, _, _ := next.Lookup([]byte("h"), []byte("/y"), nil); got != "replaced" {
		t.Errorf("the value of an expression is %q", got)
	}
}

// Otherwise a table whose paths change with every apply would grow forever.
func TestTableIsRecompiledAfterManyRemovals(t *testing.T) {
	rules := []Rule[string]{rule(prefix, "/0"), rule(prefix, "/kept"), rule(prefix, "/too"), rule(prefix, "/also")}
	table := compile(t, rules...)
	changes := 0
	for ok := true; ok; changes++ {
		next := rule(prefix, rules[0].Path+"1")
		var changed *Table[string]
		var err error
		if changed, ok, err = table.Change([]Change[string]{{Old: &rules[0], New: &next}}, func() {}); err != nil || changes > 100 {
			t.Fatal(changes, err)
		}
		if ok {
			table, rules[0] = changed, next
		}
	}
	if changes < 2 {
		t.Error("it is worn from the first")
	}
}

func TestRegexesAndPrioritiesChangeIncrementally(t *testing.T) {
	first, second, fallback := rule(expr, "x", "h"), rule(expr, "xy", "h"), rule(prefix, "/", "h")
	first.Order, second.Order, fallback.Conditions.Priority = 2, 1, -1
	table := compile(t, first, rule(prefix, "/a"), rule(prefix, "/b"), rule(prefix, "/c"), rule(prefix, "/d"))
	for i, step := range []struct {
		change Change[string]
		want   string
	}{
		{Change[string]{New: &second}, second.Value},
		{Change[string]{New: &fallback}, second.Value},
		{Change[string]{Old: &second}, first.Value},
		{Change[string]{Old: &first}, fallback.Value},
		{Change[string]{Old: &fallback}, ""},
	} {
		next, ok, err := table.Change([]Change[string]{step.change}, func() {})
		if !ok || err != nil {
			t.Fatalf("step %d: ok = %v, error %v; want an incremental change", i, ok, err)
		}
		table = next
		if got, _, _ := table.Lookup([]byte("h"), []byte("/xy"), nil); got != step.want {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
	if table.HasHost([]byte("h")) {
		t.Error("the table still has the host")
	}
}

func BenchmarkChangeOneOf100000(b *testing.B) {
	rules := manyRules(100_000)
	table := compile(b, rules...)
	value, moved := rules[50_000], rules[50_000]
	value.Value, moved.Path = "other", "/elsewhere"
	for name, to := range map[string]*Rule[string]{"value": &value, "path": &moved} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, ok, err := table.Change([]Change[string]{{Old: &rules[50_000], New: to}}, func() {}); !ok || err != nil {
					b.Fatal(ok, err)
				}
			}
		})
	}
}
