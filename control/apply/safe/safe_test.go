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
	"github.com/pyserve/pyserve/control/judge"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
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
		past := Traffic{
			"a": {judge.Counts{Requests: 100, Errors: test.errors}, 10}, "c": {judge.Counts{Requests: 850}, 10},
			"db": {judge.Counts{Requests: 50}, 10},
		}
		replay := &fleetv1.Replay{Weight: 1000}
		if test.moved != nil {
			replay.Moved = append(replay.Moved, test.moved)
		}
		got := change(t, append([]string{a, c}, test.also...), test.after).Predict(replay, past, down(test.liveDown, test.nextDown)).Harm()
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
	counts   map[string]judge.Counts
}

// Kinds of traffic per half second.
var (
	ok      = judge.Counts{Requests: 5, Durations: []uint64{0, 0, 0, 0, 5}}
	failing = judge.Counts{Requests: 5, Errors: 5, Durations: ok.Durations}
	missing = judge.Counts{Requests: 5, ClientErrors: 5, Durations: ok.Durations}
	scanned = judge.Counts{Requests: 105, ClientErrors: 100, Durations: []uint64{0, 0, 0, 0, 105}}
	slow    = judge.Counts{Requests: 5, Durations: []uint64{0, 0, 0, 0, 0, 0, 5}}
	idle    = judge.Counts{}
)

type load = map[string]judge.Counts

// serve serves half a second of traffic, which is ok for the routes a to d unless special overrides it.
func (n *node) serve(special load) {
	all := load{"a": ok, "b": ok, "c": ok, "d": ok}
	for route, counts := range special {
		all[route] = counts
	}
	for route, more := range all {
		var sum judge.Counts
		sum.Add(n.counts[route])
		sum.Add(more)
		n.counts[route] = sum
	}
	n.at += time.Second / 2
}

func (n *node) sample(context.Context) Samples {
	s := &fleetv1.Sample{At: durationpb.New(n.at), Revision: n.revision}
	for route, c := range n.counts {
		s.Routes = append(s.Routes, &fleetv1.RouteCounts{Route: route, Counts: &fleetv1.Counts{
			Requests: c.Requests, Errors: c.Errors, Refused: c.ClientErrors, Buckets: c.Durations,
		}})
	}
	return Samples{"n1": s}
}

func newNode() (*node, *Ledger) {
	n := &node{revision: 1, counts: load{}}
	return n, NewLedger(n.sample, func() time.Time { return time.Unix(0, 0).Add(n.at) })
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
		"slow":                      {a: moved, during: load{"a": slow}, want: "about 5 times slower", within: 15 * time.Second},
		"renamed and 404":           {a: renamed, during: load{"a": idle, "x": missing}, want: "route x: 100%", within: 4 * time.Second},
		"renamed":                   {a: renamed, during: load{"a": idle, "x": ok}, want: "no regression"},
		"lost without a replay":     {a: "name: a, path: /x, port: 1", during: load{"a": idle, Unrouted: missing}, want: "unmatched", within: 4 * time.Second},
		"lost, and accepted":        {a: "name: a, path: /x, port: 1", during: load{"a": idle, Unrouted: missing}, accepted: []string{Unrouted}, want: "too little"},
		"traffic ends, 404s go on":  {a: moved, before: load{Unrouted: missing}, during: load{"a": idle, Unrouted: missing}, want: "too little"},
		"accepted":                  {a: moved, during: load{"a": failing}, accepted: []string{"a"}, want: "no regression"},
		"scanner":                   {a: moved, during: load{"a": scanned}, want: "no regression"},
		"unrelated outage":          {a: moved, during: load{"c": failing}, want: "no regression"},
		"500, unrelated outage":     {a: moved, during: load{"a": failing, "c": failing}, want: "route a", within: 4 * time.Second},
		"general outage":            {a: moved, during: load{"a": failing, "b": failing, "c": failing}, want: "no regression"},
		"busy machine":              {a: moved, during: load{"a": slow, "b": slow, "c": slow, "d": slow}, want: "no regression"},
		"shared backend fails":      {a: edited, during: load{"a": failing, "b": failing}, want: "no regression"},
		"same backend, bad edit":    {a: edited, during: load{"a": failing}, want: "route a", within: 4 * time.Second},
		"same backend dies":         {a: edited, during: load{"a": failing, "b": idle}, down: "a", want: "no regression"},
		"already failing":           {a: moved, before: load{"a": failing}, during: load{"a": failing}, want: "no regression"},
		"renamed, already failing":  {a: "name: x, path: /a, port: 1", before: load{"a": failing}, during: load{"a": idle, "x": failing}, want: "no regression"},
		"all changed, busy machine": {a: edited, others: ", preserve_host: true", during: load{"a": slow, "b": slow, "c": slow, "d": slow}, want: "no regression"},
		"all changed, one is slow":  {a: edited, others: ", preserve_host: true", during: load{"a": slow}, want: "slower", within: 15 * time.Second},
		"rate limit":                {a: a + ", rate_limit: {requests: 1}", during: load{"a": missing}, want: "no regression"},
		"ip":                        {a: a + office, during: load{"a": missing}, want: "no regression"},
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
		past := ledger.Baseline(func(revision uint64) bool { return revision == 1 })
		past.UpdateFailing(first, last)
		stored := ch.Record(ch.Predict(nil, past, down("", "")), past)
		stored.Revision, stored.Duration, stored.Accepted = 2, durationpb.New(30*time.Second), test.accepted
		w, began := NewWatch(ch, stored), n.at
		n.revision = 2
		w.Observe(n.sample(ctx))
		var got judge.Result
		for got.Verdict != judge.Worse && n.at-began < 30*time.Second {
			n.serve(test.during)
			w.Observe(n.sample(ctx))
			got = w.Judge(down(test.down, ""))
		}
		if worse := got.Verdict == judge.Worse; !strings.Contains(got.Reason, test.want) ||
			worse != (test.within > 0) || worse && n.at-began > test.within {
			t.Errorf("%s: got %v after %s: %s; want %q within %s", name, got.Verdict, n.at-began, got.Reason, test.want, test.within)
		}
	}
}

func TestBaselinePrefersTheActiveConfig(t *testing.T) {
	n, ledger := newNode()
	run := func(revision uint64, samples int, special load) {
		n.revision = revision
		for range samples {
			n.serve(special)
			ledger.Sample(t.Context())
		}
	}
	baseline := func(active ...uint64) string {
		u := ledger.Baseline(func(revision uint64) bool { return slices.Contains(active, revision) })["a"]
		return fmt.Sprintf("%d of %d", u.Errors, u.Requests)
	}
	run(1, 11, nil)
	run(2, 10, load{"a": failing})
	run(3, 2, nil)
	if got, want := baseline(1, 3), "0 of 55"; got != want {
		t.Errorf("after a rollback: %s requests failed, want %s", got, want)
	}
	if got, want := baseline(3), "50 of 115"; got != want {
		t.Errorf("with little traffic under the active config: %s requests failed, want %s", got, want)
	}
	run(3, 2*int(retention.Seconds())+2, load{"a": idle})
	if got, want := baseline(3), "0 of 0"; got != want {
		t.Errorf("after the retention: %s requests failed, want %s", got, want)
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
		past := ledger.Baseline(func(revision uint64) bool { return revision == 1 })
		stored := ch.Record(ch.Predict(nil, past, down("", "")), past)
		stored.Revision, stored.Duration = 2, durationpb.New(30*time.Second)

		w := NewWatch(ch, stored)
		n.revision = 2
		for range 20 {
			w.Observe(n.sample(ctx))
			n.serve(test.during)
		}
		result := w.Judge(down("", ""))
		if result.Verdict != judge.Worse {
			t.Errorf("%s: got %+v, want a regression", name, result)
		}
		if got := w.Obstacle(result); (got != nil) != test.blocked {
			t.Errorf("%s: got the obstacle %+v, want one: %t", name, got, test.blocked)
		}
	}
}
