package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv/proc"
	"github.com/pyserve/pyserve/e2e/bench/harness"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

const (
	safeRate     = 100 // requests per second and cluster
	safeRounds   = 10
	safeHarmless = 50
	sparseShare  = 50
	// unprovenWait is how long an unproven revision is followed.
	unprovenWait = 90 * time.Second
)

// safeRoute is a route of the config that a safeChange edits.
type safeRoute struct {
	host, path, options string
	port                int
}

// safeChange is a row of the table.
type safeChange struct {
	name   string
	rounds int
	// sparse leaves the edited route one visitor in sparseShare.
	sparse bool
	// edit changes the routes. i selects one of them, and differs between rounds.
	edit func(b *safeBench, all []safeRoute, i int) []safeRoute
	// during, if set, runs while the apply does.
	during func(ctx context.Context, b *safeBench)
}

func editRoute(edit func(b *safeBench, r *safeRoute)) func(*safeBench, []safeRoute, int) []safeRoute {
	return func(b *safeBench, all []safeRoute, i int) []safeRoute {
		edit(b, &all[i%(routes-1)]) // the last route has the backend that dies
		return all
	}
}

func withOptions(options string) func(*safeBench, []safeRoute, int) []safeRoute {
	return editRoute(func(_ *safeBench, r *safeRoute) { r.options = options })
}

var safeChanges = []safeChange{
	{name: "mistyped host", rounds: safeRounds, edit: editRoute(func(_ *safeBench, r *safeRoute) { r.host = "shpo.test" })},
	{name: "mistyped path", rounds: safeRounds, edit: editRoute(func(_ *safeBench, r *safeRoute) { r.path += "x" })},
	{name: "closed backend port", rounds: safeRounds, edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.closed })},
	{name: "a team's file as the cluster's config", rounds: safeRounds,
		edit: func(_ *safeBench, all []safeRoute, _ int) []safeRoute { return all[:1] }},
	{name: "backend answers 500", rounds: safeRounds, edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.failing })},
	{name: "backend answers 404", rounds: safeRounds, edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.missing })},
	{name: "backend is five times slower", rounds: safeRounds, edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.slow })},
	{name: "sparse route, backend answers 500", rounds: safeRounds, sparse: true,
		edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.failing })},
	{name: "sparse route, harmless", rounds: safeRounds, sparse: true,
		edit: editRoute(func(b *safeBench, r *safeRoute) { r.port = b.other })},
	{name: "an unrelated backend dies", rounds: 1, edit: withOptions("response_headers: {set: {X-Version: two}}"),
		during: func(ctx context.Context, b *safeBench) {
			if harness.Sleep(ctx, 5*time.Second) == nil {
				b.dead.Store(true)
				<-ctx.Done()
				b.dead.Store(false)
			}
		}},
	{name: "adds `auth`", rounds: 1, edit: withOptions("auth: {basic: {users_file: ./users}}")},
	{name: "adds `ip`", rounds: 1, edit: withOptions("ip: {allow: [192.0.2.0/24]}")},
	{name: "adds a rate limit", rounds: 1, edit: withOptions("rate_limit: {requests: 1, per: 1m}")},
	{name: "harmless", rounds: safeHarmless, edit: func(b *safeBench, all []safeRoute, i int) []safeRoute {
		switch r := &all[i%routes]; i % 3 {
		case 0:
			r.port = b.other
		case 1:
			r.host, r.options = "shop.test, www.shop.test", "name: renamed"
		default: // leaves no unchanged route to compare with
			for j := range all {
				all[j].options = "timeouts: {response_header: 31s}"
			}
		}
		return all
	}},
}

// safeResult holds the results of one change on one cluster size.
type safeResult struct {
	outcomes map[string]int
	seconds  []float64
	harmed   []float64
}

// safeBench is a cluster with its own backends and load.
type safeBench struct {
	*cluster
	other, failing, missing, slow, mortal, closed int // backend ports
	dead                                          atomic.Bool
	harmed                                        atomic.Int64
	sparse                                        atomic.Int64 // one more than the index of the sparse route, or zero
}

// measureSafe applies each change with the safe strategy, on one node and on three.
func measureSafe(ctx context.Context, o options, dir string, out io.Writer) error {
	only, err := regexp.Compile(o.only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	changes := slices.DeleteFunc(slices.Clone(safeChanges), func(c safeChange) bool { return !only.MatchString(c.name) })
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if o.programs == "" {
		if _, err := proc.BuildPyServe(ctx, dir); err != nil {
			return err
		}
		o.programs = dir
	}
	var group sync.WaitGroup
	var mu sync.Mutex // guards results
	sizes, results := []int{1, 3}, map[[2]int]*safeResult{}
	for _, nodes := range sizes {
		jobs := make(chan [2]int, len(changes)*safeHarmless)
		for row, change := range changes {
			results[[2]int{row, nodes}] = &safeResult{outcomes: map[string]int{}}
			for round := range min(change.rounds, o.harmless) {
				jobs <- [2]int{row, round}
			}
		}
		close(jobs)
		for i := range o.clusters {
			o := o
			o.nodes = nodes
			group.Go(func() {
				err := withSafeBench(ctx, o, filepath.Join(dir, fmt.Sprintf("safe-%d-%d", nodes, i)), func(b *safeBench) error {
					for job := range jobs {
						outcome, took, harmed, err := b.measure(ctx, changes[job[0]], job[1])
						if err != nil {
							return err
						}
						mu.Lock()
						r := results[[2]int{job[0], nodes}]
						r.outcomes[outcome]++
						r.seconds, r.harmed = append(r.seconds, took.Seconds()), append(r.harmed, float64(harmed))
						mu.Unlock()
					}
					return nil
				})
				if err != nil {
					cancel(err)
				}
			})
		}
	}
	group.Wait()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	fmt.Fprint(out, "| change | nodes | result | seconds: median, maximum | requests harmed: median, maximum |\n|---|---:|---|---:|---:|\n")
	for row, change := range changes {
		for _, nodes := range sizes {
			r := results[[2]int{row, nodes}]
			var outcomes []string
			for outcome, n := range r.outcomes {
				outcomes = append(outcomes, fmt.Sprintf("%d %s", n, outcome))
			}
			slices.Sort(outcomes)
			fmt.Fprintf(out, "| %s | %d | %s | %s | %s |\n", change.name, nodes, strings.Join(outcomes, ", "),
				medianAndMax("%.1f, %.1f", r.seconds), medianAndMax("%.0f, %.0f", r.harmed))
		}
	}
	return nil
}

func medianAndMax(format string, values []float64) string {
	slices.Sort(values)
	return fmt.Sprintf(format, values[len(values)/2], values[len(values)-1])
}

func withSafeBench(ctx context.Context, o options, dir string, run func(*safeBench) error) (err error) {
	b, servers := &safeBench{}, &backends{}
	defer servers.close()
	// A latency with a long tail, and 1% of errors.
	application := func(slower float64, status int) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			time.Sleep(time.Duration(slower * float64(o.latency) * math.Exp(0.8*rand.NormFloat64())))
			if slower > 1 || status != http.StatusOK {
				w.Header().Set(harmedHeader, "1")
			}
			if rand.IntN(100) == 0 {
				w.WriteHeader(http.StatusInternalServerError)
				return
			}
			if status == http.StatusOK {
				w.WriteHeader(usualStatus(r))
			} else {
				w.WriteHeader(status)
			}
		}
	}
	good := application(1, http.StatusOK)
	servers.good, b.other, b.slow = servers.start(good), servers.start(good), servers.start(application(5, http.StatusOK))
	b.failing = servers.start(application(1, http.StatusInternalServerError))
	b.missing = servers.start(application(1, http.StatusNotFound))
	b.mortal = servers.start(func(w http.ResponseWriter, r *http.Request) {
		if b.dead.Load() {
			panic(http.ErrAbortHandler)
		}
		good(w, r)
	})
	address, err := porttest.FreeAddress()
	if err != nil {
		return err
	}
	b.closed = int(netip.MustParseAddrPort(address).Port())
	const users = "alice:$2y$04$/YPYeQMAgb5h0DyfPbXzkefvyw/MDlJsfvB7A.RJaC.w.6Rm0FKf6\n"
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "users"), []byte(users), 0o600)); err != nil {
		return err
	}
	if b.cluster, err = startCluster(ctx, dir, o, servers); err != nil {
		return err
	}
	defer b.process.Kill()
	if err := b.reset(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	load.Go(func() { b.send(ctx) })
	return run(b)
}

// send starts requests at random times, without waiting for responses.
func (b *safeBench) send(ctx context.Context) {
	transport := &http.Transport{MaxIdleConnsPerHost: safeRate}
	defer transport.CloseIdleConnections()
	var requests sync.WaitGroup
	defer requests.Wait()
	inFlight := make(chan struct{}, safeRate) // bounds the backlog on an overloaded machine
	for next := time.Now(); harness.Sleep(ctx, time.Until(next)) == nil; {
		next = next.Add(time.Duration(rand.ExpFloat64() * float64(time.Second) / safeRate))
		route, address := rand.IntN(routes), b.addresses[rand.IntN(len(b.addresses))]
		if b.sparse.Load() == int64(route+1) && rand.IntN(sparseShare) > 0 {
			continue
		}
		for _, path := range visit() {
			select {
			case inFlight <- struct{}{}:
			default:
				continue
			}
			requests.Go(func() {
				defer func() { <-inFlight }()
				b.get(ctx, transport, fmt.Sprintf("http://%s/route%d%s", address, route, path))
			})
		}
	}
}

// get sends a request, and counts it if it is harmed.
func (b *safeBench) get(ctx context.Context, transport *http.Transport, url string) {
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, url, nil) // the URL is valid
	request.Host = "shop.test"
	response, err := transport.RoundTrip(request)
	if err == nil {
		defer response.Body.Close()
		_, err = io.Copy(io.Discard, response.Body)
	}
	if usualStatus(request) == http.StatusNotFound {
		return
	}
	if err != nil || response.Header.Get(harmedHeader) != "" || response.StatusCode == http.StatusNotFound ||
		response.StatusCode > http.StatusInternalServerError {
		b.harmed.Add(1)
	}
}

// awaitProof follows an unproven revision, and reports whether it is rolled back.
func (b *safeBench) awaitProof(ctx context.Context) (rolledBack bool, err error) {
	for began := time.Now(); time.Since(began) < unprovenWait &&
		err == nil; err = harness.Sleep(ctx, time.Second) {
		out, err := b.pyservectl(ctx, "rollout", "status", "-o", "json")
		if !strings.Contains(out, "unproven_until") {
			if rolledBack = strings.Contains(out, `"rolled_back"`); rolledBack {
				err = nil
			}
			return rolledBack, err
		}
	}
	return false, err
}

func (b *safeBench) routes() []safeRoute {
	all := make([]safeRoute, routes)
	for i := range all {
		all[i] = safeRoute{host: "shop.test", path: fmt.Sprint("/route", i), port: b.backends.good}
	}
	all[routes-1].port = b.mortal
	return all
}

// apply applies the routes. Only the initial config names the strategy, which must then apply to all others.
func (b *safeBench) apply(ctx context.Context, rollout string, all []safeRoute, flags ...string) (string, error) {
	text := "server:\n" + rollout + "  reverse_proxy:\n"
	for _, r := range all {
		text += fmt.Sprintf("    - {hosts: [%s], path: %s, host: 127.0.0.1, port: %d, %s}\n", r.host, r.path, r.port, r.options)
	}
	file := filepath.Join(b.dir, "safe.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return "", err
	}
	return b.pyservectl(ctx, append([]string{"apply", file}, flags...)...)
}

func (b *safeBench) reset(ctx context.Context) error {
	if out, err := b.apply(ctx, "  rollout: {strategy: safe}\n", b.routes(), "--strategy", "all"); err != nil {
		return fmt.Errorf("restore the config: %w\n%s", err, out)
	}
	return nil
}

// measure applies a change after three seconds of normal traffic.
func (b *safeBench) measure(ctx context.Context, c safeChange, round int) (outcome string, took time.Duration, harmed int64, err error) {
	if err := errors.Join(b.reset(ctx), harness.Sleep(ctx, 3*time.Second)); err != nil {
		return "", 0, 0, err
	}
	if c.sparse {
		b.sparse.Store(int64(round%(routes-1) + 1))
		defer b.sparse.Store(0)
	}
	applying, cancel := context.WithTimeout(ctx, rolloutTimeout)
	var during sync.WaitGroup
	defer during.Wait()
	defer cancel()
	if c.during != nil {
		during.Go(func() { c.during(applying, b) })
	}
	began, before := time.Now(), b.harmed.Load()
	out, err := b.apply(applying, "", c.edit(b, b.routes(), round))
	if err == nil && c.sparse {
		if rolledBack, err := b.awaitProof(ctx); rolledBack || err != nil {
			return "rolled back", time.Since(began), b.harmed.Load() - before, err
		}
	}
	took, harmed = time.Since(began), b.harmed.Load()-before
	lines := strings.Split(strings.TrimSpace(out), "\n")
	last := lines[len(lines)-1]
	fmt.Fprintf(os.Stderr, "%s, %d nodes, %.1f s: %s\n", c.name, len(b.addresses), took.Seconds(), last)
	for _, outcome := range []string{"applied", "refused", "rolled back", "regressed"} {
		if strings.HasPrefix(last, outcome) && (err == nil) == (outcome == "applied") {
			return outcome, took, harmed, nil
		}
	}
	return "", 0, 0, fmt.Errorf("apply %s: %v\n%s", c.name, err, out)
}
