package safe

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/counts"
	"github.com/pyserve/pyserve/control/judge"
	"github.com/pyserve/pyserve/control/traffic"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// Routes of the config before a change. a and b share a backend.
const (
	a = "name: a, path: /a, port: 1"
	b = "name: b, path: /b, port: 1"
	c = "name: c, path: /c, port: 3"
	d = "name: d, path: /d, port: 4"

	office = ", ip: {allow: [10.0.0.0/8]}"
)

func parse(t *testing.T, routes []string) *model.Resources {
	t.Helper()
	text := "server:\n  reverse_proxy:\n"
	var tcp string
	for _, r := range routes {
		if strings.Contains(r, "listen:") {
			tcp += "  tcp: [{" + r + "}]\n"
		} else {
			text += "    - {" + r + "}\n"
		}
	}
	resources, problems := config.Parse([]byte(text+tcp), nil)
	if resources == nil {
		t.Fatalf("%v in\n%s", problems, text+tcp)
	}
	return resources
}

func change(t *testing.T, before, after []string) *Change {
	t.Helper()
	return NewChange(parse(t, before), parse(t, after), "")
}

// down returns a Probe for which the named pools are unreachable.
func down(live, prepared string) Probe {
	return func(inLive, inPrepared []string) *fleetv1.UnreachablePools {
		m := &fleetv1.UnreachablePools{}
		if slices.Contains(inLive, live) {
			m.Live = map[string]string{live: "refused"}
		}
		if slices.Contains(inPrepared, prepared) {
			m.Prepared = map[string]string{prepared: "refused"}
		}
		return m
	}
}

func TestPredict(t *testing.T) {
	const (
		unrouted, rerouted = fleetv1.ReplayEffect_REPLAY_EFFECT_UNROUTED, fleetv1.ReplayEffect_REPLAY_EFFECT_REROUTED
		responded          = fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED
		root, db           = "name: root, path: /, port: 9", "name: db, listen: 5432, backends: [db:5432]"
	)
	moved := func(to string, effect fleetv1.ReplayEffect, weight uint64) *fleetv1.MovedRequests {
		return &fleetv1.MovedRequests{From: "a", To: to, Effect: effect, Weight: weight}
	}
	for name, test := range map[string]struct {
		also, after        []string // also is added to a and c before the change
		moved              *fleetv1.MovedRequests
		errors             uint64 // of route a's 100 requests
		liveDown, nextDown string
		want               string
	}{
		"mistyped path": {after: []string{"name: a, path: /x, port: 1", c}, moved: moved("", unrouted, 100),
			want: "this would harm 10% of the recent successful requests: requests to route a would get 404"},
		"mistyped path with a catch-all": {also: []string{root}, after: []string{"name: a, path: /x, port: 1", c, root},
			moved: moved("root", rerouted, 100), want: "route a would fall through to route root"},
		"merged into a route with the same backend": {also: []string{"name: root, path: /, port: 1"},
			after: []string{c, "name: root, path: /, port: 1"}, moved: moved("root", rerouted, 100)},
		"new hosts and backend": {after: []string{"name: x, hosts: [x.test], path: /a, port: 2", c}, moved: moved("x", rerouted, 100)},
		"new hosts and a closed port": {after: []string{"name: x, hosts: [x.test], path: /a, port: 2", c},
			moved: moved("x", rerouted, 100), nextDown: "x", want: "route a would have no reachable backend (refused)"},
		"renamed":                 {after: []string{"name: x, path: /a, port: 1", c}},
		"retired after one probe": {after: []string{c}, moved: moved("", unrouted, 1)},
		"retired, only failures":  {after: []string{c}, moved: moved("", unrouted, 100), errors: 100},
		"retired, backend down":   {after: []string{c}, moved: moved("", unrouted, 100), liveDown: "a"},
		"closed port":             {after: []string{"name: a, path: /a, port: 2", c}, nextDown: "a", want: "no reachable backend"},
		"closed port and auth":    {after: []string{"name: a, path: /a, port: 2" + office, c}, nextDown: "a", want: "no reachable backend"},
		"closed port, was down":   {after: []string{"name: a, path: /a, port: 2", c}, liveDown: "a", nextDown: "a"},
		"closed port, no traffic": {also: []string{d}, after: []string{a, c, "name: d, path: /d, port: 2"}, nextDown: "d"},
		"lost certificate": {after: []string{a, c}, moved: moved("", fleetv1.ReplayEffect_REPLAY_EFFECT_UNCERTIFIED, 1),
			want: "lose their certificate"},
		"fixed 503":      {after: []string{"name: a, path: /a, respond: {status: 503}", c}, moved: moved("a", responded, 100), want: "get 503"},
		"fixed 403":      {after: []string{"name: a, path: /a, respond: {status: 403}", c}, moved: moved("a", responded, 100)},
		"TCP port moved": {also: []string{db}, after: []string{a, c, strings.Replace(db, "5432", "5433", 1)}, want: "db would lose their listener"},
		"TCP renamed":    {also: []string{db}, after: []string{a, c, strings.Replace(db, "db", "pg", 1)}},
	} {
		past := traffic.ByRoute{
			"a": {Counts: counts.Counts{Requests: 100, Errors: test.errors}, Seconds: 10}, "c": {Counts: counts.Counts{Requests: 850}, Seconds: 10},
			"db": {Counts: counts.Counts{Requests: 50}, Seconds: 10},
		}
		replay := &fleetv1.Replay{Weight: 1000}
		if test.moved != nil {
			replay.Moved = append(replay.Moved, test.moved)
		}
		got := change(t, append([]string{a, c}, test.also...), test.after).
			Predict(Facts{Replay: replay, Past: past, Probe: down(test.liveDown, test.nextDown), Now: now}).Harm()
		if !strings.Contains(got, test.want) || test.want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestReopens(t *testing.T) {
	const root, admin = "name: root, hosts: [a.test], path: /, port: 1", "name: admin, hosts: [a.test], path: /admin, port: 1"
	for name, test := range map[string]struct {
		before, after []string
		want          bool
	}{
		"adds ip":                 {[]string{a}, []string{a + office}, true},
		"adds clients":            {[]string{a}, []string{a + ", clients: [10.0.0.0/8]"}, true},
		"modifies ip":             {[]string{a + office}, []string{a + ", ip: {allow: [10.0.0.0/16]}"}, true},
		"adds ip and renames":     {[]string{a}, []string{"name: x, hosts: [a.test], path: /a, port: 1" + office}, true},
		"protects a subpath":      {[]string{root}, []string{root, admin + office}, true},
		"blocks a subpath":        {[]string{root}, []string{root, "hosts: [a.test], path: /admin, respond: {status: 403}"}, true},
		"removes an exemption":    {[]string{root + office, admin}, []string{root + office}, true},
		"removes ip":              {[]string{a + office}, []string{a}, false},
		"keeps ip":                {[]string{a + office}, []string{"name: x, path: /a, port: 2" + office}, false},
		"adds a rate limit":       {[]string{a}, []string{a + ", rate_limit: {requests: 1}"}, false},
		"adds a protected host":   {[]string{root}, []string{root, "hosts: [b.test], port: 2" + office}, false},
		"removes the open parent": {[]string{root, admin + office}, []string{admin + office}, true},
		"adds a condition":        {[]string{a}, []string{a + ", headers: {X-Client-Subject: CN=a}"}, true},
		"responds with 404":       {[]string{a}, []string{"name: a, path: /a, respond: {status: 404}"}, true},
		"narrows nothing":         {[]string{a + ", ip: {allow: [10.0.0.0/16]}"}, []string{a + office}, false},
	} {
		if got := change(t, test.before, test.after).Reopens() != nil; got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
	}
}

// node simulates a node's counters.
type node struct {
	at       time.Duration
	revision uint64
	total    map[string]counts.Counts
}

// Kinds of traffic per half second.
var (
	ok      = counts.Counts{Requests: 5, Successes: 5, Latency: []uint64{0, 0, 0, 0, 5}}
	failing = counts.Counts{Requests: 5, Errors: 5, KnownFailed: 5}
	missing = counts.Counts{Requests: 5, ClientErrors: 5, Rejected: 5, KnownRejected: 5}
	unknown = counts.Counts{Requests: 5, ClientErrors: 5, Rejected: 5}
	denied  = counts.Counts{Requests: 5, ClientErrors: 5, Rejected: 5, Denied: 5}
	scanned = counts.Counts{Requests: 105, Successes: 5, ClientErrors: 100, Rejected: 100, Latency: ok.Latency}
	slow    = counts.Counts{Requests: 5, Successes: 5, Latency: []uint64{0, 0, 0, 0, 0, 0, 5}}
	idle    = counts.Counts{}
)

type load = map[string]counts.Counts

// serve serves half a second of traffic, which is ok for the routes a to d unless special overrides it.
func (n *node) serve(special load) {
	all := load{"a": ok, "b": ok, "c": ok, "d": ok}
	for route, more := range special {
		all[route] = more
	}
	for route, more := range all {
		var sum counts.Counts
		sum.Add(n.total[route])
		sum.Add(more)
		n.total[route] = sum
	}
	n.at += time.Second / 2
}

func (n *node) sample(context.Context) traffic.Samples {
	s := &fleetv1.Sample{At: durationpb.New(n.at), Revision: n.revision}
	for route, c := range n.total {
		s.Routes = append(s.Routes, &fleetv1.RouteCounts{Route: route, Counts: c.Message()})
	}
	return traffic.Samples{"n1": s}
}

func newNode() (*node, *traffic.Ledger) {
	n := &node{revision: 1, total: load{}}
	return n, traffic.NewLedger(n.sample, func() time.Time { return time.Unix(0, 0).Add(n.at) })
}

func TestWatch(t *testing.T) {
	const moved, edited, renamed = "name: a, path: /a, port: 2", a + ", preserve_host: true", "name: x, path: /a, port: 2"
	for name, test := range map[string]struct {
		a              string // the route that replaces a
		before, during load
		down           string
		accepted       []string
		others         string // options that the change adds to b, c and d
		want           string
		within         time.Duration
	}{
		"harmless":                  {a: moved, want: "no regression in 300 requests"},
		"no traffic":                {a: moved, during: load{"a": idle}, want: "too little traffic to judge: 0 requests"},
		"500":                       {a: moved, during: load{"a": failing}, want: "route a: 100% of", within: 4 * time.Second},
		"404":                       {a: moved, during: load{"a": missing}, want: "got a 4xx status", within: 4 * time.Second},
		"slow":                      {a: moved, during: load{"a": slow}, want: "about 5 times slower", within: 20 * time.Second},
		"renamed and 404":           {a: renamed, during: load{"a": idle, "x": missing}, want: "route x: 100%", within: 4 * time.Second},
		"renamed":                   {a: renamed, during: load{"a": idle, "x": ok}, want: "no regression"},
		"lost without a replay":     {a: "name: a, path: /x, port: 1", during: load{"a": idle, Unrouted: missing}, want: "unmatched", within: 4 * time.Second},
		"lost, and accepted":        {a: "name: a, path: /x, port: 1", during: load{"a": idle, Unrouted: missing}, accepted: []string{Unrouted}, want: "too little"},
		"traffic ends, 404s go on":  {a: moved, before: load{Unrouted: unknown}, during: load{"a": idle, Unrouted: unknown}, want: "too little"},
		"accepted":                  {a: moved, during: load{"a": missing}, accepted: []string{"a"}, want: "0 of 300 requests"},
		"accepted, and 500":         {a: moved, during: load{"a": failing}, accepted: []string{"a"}, want: "route a", within: 4 * time.Second},
		"scanner":                   {a: moved, during: load{"a": scanned}, want: "no regression"},
		"unrelated outage":          {a: moved, during: load{"c": failing}, want: "no regression"},
		"500, unrelated outage":     {a: moved, during: load{"a": failing, "c": failing}, want: "route a", within: 4 * time.Second},
		"general outage":            {a: moved, during: load{"a": failing, "b": failing, "c": failing}, want: "0 of 300 requests"},
		"busy machine":              {a: moved, during: load{"a": slow, "b": slow, "c": slow, "d": slow}, want: "no regression"},
		"shared backend fails":      {a: edited, during: load{"a": failing, "b": failing}, want: "0 of 300 requests"},
		"same backend, bad edit":    {a: edited, during: load{"a": failing}, want: "route a", within: 4 * time.Second},
		"same backend dies":         {a: edited, during: load{"a": failing, "b": idle}, down: "a", want: "0 of 300 requests"},
		"already failing":           {a: moved, before: load{"a": failing}, during: load{"a": failing}, want: "0 of 300 requests"},
		"renamed, already failing":  {a: "name: x, path: /a, port: 1", before: load{"a": failing}, during: load{"a": idle, "x": failing}, want: "0 of 300 requests"},
		"all changed, busy machine": {a: edited, others: ", preserve_host: true", during: load{"a": slow, "b": slow, "c": slow, "d": slow}, want: "no regression"},
		"all changed, one is slow":  {a: edited, others: ", preserve_host: true", during: load{"a": slow}, want: "slower", within: 20 * time.Second},
		"rate limit":                {a: a + ", rate_limit: {requests: 1}", during: load{"a": denied}, want: "0 of 300 requests"},
		"ip":                        {a: a + office, during: load{"a": denied}, want: "0 of 300 requests"},
		"rate limit and 404":        {a: moved + ", rate_limit: {requests: 9}", during: load{"a": missing}, want: "route a", within: 4 * time.Second},
		"ip and 500":                {a: moved + office, during: load{"a": failing}, want: "route a", within: 4 * time.Second},
	} {
		ctx, ch := t.Context(), change(t, []string{a, b, c, d}, []string{test.a, b + test.others, c + test.others, d + test.others})
		n, ledger := newNode()
		for range 6 {
			n.serve(load{Unrouted: test.before[Unrouted]})
		}
		first := ledger.Sample(ctx)
		n.serve(test.before)
		last := ledger.Sample(ctx)
		past := ledger.Baseline(func(revision uint64) bool { return revision == 1 }, nil)
		past.UpdateFailing(first, last)
		stored := record(ch, past)
		stored.Revision, stored.Duration, stored.Accepted = 2, durationpb.New(30*time.Second), test.accepted
		w, began := NewWatch(ch, stored), n.at
		n.revision = 2
		w.Observe(n.sample(ctx))
		var got judge.Result
		for got.Verdict != judge.Worse && n.at-began < 30*time.Second {
			n.serve(test.during)
			w.Observe(n.sample(ctx))
			got = w.Regression(down(test.down, ""), nobody)
		}
		if got.Verdict != judge.Worse {
			got.Reason, _, _ = w.Evidence()
		}
		if worse := got.Verdict == judge.Worse; !strings.Contains(got.Reason, test.want) ||
			worse != (test.within > 0) || worse && n.at-began > test.within {
			t.Errorf("%s: got %v after %s: %s; want %q within %s", name, got.Verdict, n.at-began, got.Reason, test.want, test.within)
		}
	}
}

func TestObstacle(t *testing.T) {
	const typo = "name: a, path: /x, port: 1"
	lost := load{"a": idle, Unrouted: missing}
	for name, test := range map[string]struct {
		after   []string
		during  load
		blocked bool
	}{
		"mistyped path":             {[]string{typo, c}, lost, false},
		"mistyped path, no name":    {[]string{"path: /x, port: 1", c}, lost, false},
		"mistyped condition":        {[]string{a + ", headers: {X-A: b}", c}, lost, false},
		"deleted route":             {[]string{c}, lost, true},
		"new path, another failure": {[]string{typo, "name: c, path: /c, port: 9"}, load{"c": failing}, true},
		"new path and ip":           {[]string{typo + office, "name: c, path: /c, port: 9"}, load{"a": idle, "c": failing}, true},
	} {
		ctx, ch := t.Context(), change(t, []string{a, c}, test.after)
		n, ledger := newNode()
		ledger.Sample(ctx)
		for range 6 {
			n.serve(nil)
		}
		ledger.Sample(ctx)
		past := ledger.Baseline(func(revision uint64) bool { return revision == 1 }, nil)
		stored := record(ch, past)
		stored.Revision, stored.Duration = 2, durationpb.New(30*time.Second)

		w := NewWatch(ch, stored)
		n.revision = 2
		for range 20 {
			w.Observe(n.sample(ctx))
			n.serve(test.during)
		}
		result := w.Regression(down("", ""), nobody)
		if result.Verdict != judge.Worse {
			t.Errorf("%s: got %+v, want a regression", name, result)
		}
		if got := w.Obstacle(result); (got != nil) != test.blocked {
			t.Errorf("%s: got the obstacle %+v, want one: %t", name, got, test.blocked)
		}
	}
}

var now = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

func nobody(string) bool { return false }

func record(c *Change, past traffic.ByRoute) *storev1.Watch {
	f := Facts{Now: now, Past: past, Probe: down("", "")}
	return c.Record(c.Predict(f), f, nobody)
}

func TestBaselineOmitsWhatWasUndone(t *testing.T) {
	n, ledger := newNode()
	run := func(revision uint64, samples int, special load) {
		n.revision = revision
		for range samples {
			n.serve(special)
			ledger.Sample(t.Context())
		}
	}
	check := func(what, want string, current, undone []uint64) {
		t.Helper()
		in := func(list []uint64) func(uint64) bool {
			return func(revision uint64) bool { return slices.Contains(list, revision) }
		}
		if u := ledger.Baseline(in(current), in(undone))["a"]; fmt.Sprintf("%d of %d", u.Errors, u.Requests) != want {
			t.Errorf("%s: %d of %d requests failed, want %s", what, u.Errors, u.Requests, want)
		}
	}

	run(1, 11, nil)
	run(2, 10, load{"a": failing})
	run(3, 2, nil)
	check("after a rollback", "0 of 55", []uint64{1, 3}, nil)
	check("with little traffic under the active config", "50 of 115", []uint64{3}, nil)
	check("after an automatic rollback", "5 of 70", nil, []uint64{2})
	run(3, 602, load{"a": idle})
	check("after five minutes", "0 of 0", []uint64{3}, nil)
}

func TestLockout(t *testing.T) {
	n, ledger := newNode()
	n.serve(nil)
	ledger.Sample(t.Context())
	ch := change(t, []string{a, c}, []string{a + office, c})
	stored := record(ch, ledger.Baseline(nil, nil))
	w := NewWatch(ch, stored)

	for _, step := range []struct {
		traffic counts.Counts
		want    string
	}{{ok, "[]"}, {unknown, "[]"}, {denied, "[a]"}, {idle, "[a]"}, {ok, "[]"}} {
		for range 30 {
			w.Observe(n.sample(t.Context()))
			n.serve(load{"a": step.traffic})
		}
		if got := fmt.Sprint(w.LockedOut(stored.GetRestricted())); got != step.want {
			t.Errorf("with %+v: got %s, want %s", step.traffic, got, step.want)
		}
	}
}

func TestChangedHealthCheck(t *testing.T) {
	ch := change(t, []string{a, c}, []string{a + ", health_check: {type: http, path: /typo}", c})
	all := func(string) bool { return true }
	for name, test := range map[string]struct {
		before func(string) bool
		down   string
		want   judge.Verdict
	}{
		"fails for a reachable backend": {nobody, "", judge.Worse},
		"the backend is down":           {nobody, "a", judge.Inconclusive},
		"failed before too":             {all, "", judge.Inconclusive},
	} {
		f := Facts{Now: now, Probe: down("", "")}
		got := NewWatch(ch, ch.Record(ch.Predict(f), f, test.before)).Regression(down(test.down, ""), all)
		if got.Verdict != test.want {
			t.Errorf("%s: got %+v, want %v", name, got, test.want)
		}
	}
}
