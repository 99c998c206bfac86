package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// The scenario and the targets for `pyservectl deploy`.
const (
	deployRate       = 100 // requests per second and cluster
	deployClusters   = 5   // per cluster size, in parallel
	harmfulDeploys   = 10
	harmlessDeploys  = 50
	maxFailedByBad   = 20
	maxFalseRollback = 1
)

// version describes a version of the application.
type version struct {
	name   string
	slower float64
	broken bool
	// long adds 3 s requests and TCP queries to the load.
	long bool
	runs int
}

var versions = []version{
	{name: "responds with 500", slower: 1, broken: true, runs: harmfulDeploys},
	{name: "is five times slower", slower: 5, runs: harmfulDeploys},
	{name: "is good, with 3 s requests and TCP queries", slower: 1, long: true, runs: 1},
	{name: "is good", slower: 1, runs: harmlessDeploys},
}

func (v version) harmful() bool { return v.broken || v.slower > 1 }

// start runs the version. It has a median latency of 20 ms, a long tail, and 1 % errors, which are marked as expected.
func (v version) start() *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		extra, _ := time.ParseDuration(r.URL.RawQuery)
		time.Sleep(extra + time.Duration(v.slower*20e6*math.Exp(0.6*rand.NormFloat64())))
		switch {
		case v.broken:
			w.Header().Set(harmedHeader, "1")
			w.WriteHeader(http.StatusInternalServerError)
		case rand.IntN(100) == 0:
			w.WriteHeader(http.StatusInternalServerError)
		default:
			w.WriteHeader(usualStatus(r))
		}
	}))
}

// deployRun is the result of one deploy.
type deployRun struct {
	rolledBack bool
	took       time.Duration
	failed     int64 // requests that failed, apart from the application's usual errors
}

// deployCluster is a cluster whose routes all use one service.
type deployCluster struct {
	*cluster
	tcp     []string // the addresses of the TCP route
	current *httptest.Server
}

// measureDeploys runs every version on one node and on three, and writes the results in Markdown.
func measureDeploys(ctx context.Context, o options, dir string, b *backends) error {
	out := &strings.Builder{}
	fmt.Fprintf(out, "Deploys with the default flags, at %d requests per second over %d routes:\n\n"+
		"| the new version | nodes | deploys | rolled back | seconds: median, longest | failed requests: median, most | target |\n"+
		"|---|---:|---:|---:|---:|---:|---|\n", deployRate, routes)
	for _, o.nodes = range []int{1, 3} {
		results, err := runDeploys(ctx, o, dir, b)
		if err != nil {
			return err
		}
		for i, v := range versions {
			v.writeRow(out, o.nodes, results[i])
		}
	}
	fmt.Print(out)
	return harness.WriteMarkdown(o.markdown, func(w io.Writer) error {
		_, err := io.WriteString(w, out.String())
		return err
	})
}

// runDeploys divides the deploys among parallel clusters, and returns the results by index in versions.
func runDeploys(ctx context.Context, o options, dir string, b *backends) ([][]deployRun, error) {
	var queue []int
	for i, v := range versions {
		queue = append(queue, slices.Repeat([]int{i}, min(v.runs, o.harmless))...)
	}
	var mu sync.Mutex // guards results
	var next atomic.Int64
	var group sync.WaitGroup
	results, errs := make([][]deployRun, len(versions)), make([]error, deployClusters)
	for worker := range deployClusters {
		c, err := startDeployCluster(ctx, filepath.Join(dir, fmt.Sprint("deploys-", o.nodes, "-", worker)), o, b)
		if errs[worker] = err; err != nil {
			break
		}
		group.Go(func() {
			defer c.stop()
			for n := int(next.Add(1)); n <= len(queue) && errs[worker] == nil; n = int(next.Add(1)) {
				var run deployRun
				run, errs[worker] = c.measure(ctx, versions[queue[n-1]])
				mu.Lock()
				results[queue[n-1]] = append(results[queue[n-1]], run)
				mu.Unlock()
			}
		})
	}
	group.Wait()
	return results, errors.Join(errs...)
}

func startDeployCluster(ctx context.Context, dir string, o options, b *backends) (*deployCluster, error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	base, err := startCluster(ctx, dir, o, b)
	if err != nil {
		return nil, err
	}
	c := &deployCluster{cluster: base, current: version{slower: 1}.start()}
	if err := c.configure(ctx); err != nil {
		c.stop()
		return nil, err
	}
	return c, nil
}

func (c *deployCluster) configure(ctx context.Context) error {
	config := "server:\n  tcp: [{name: queries, listen: 15432, backends: [{service: api}]}]\n  reverse_proxy:\n"
	for i := range routes {
		config += fmt.Sprintf("    - {path: /route%d, backends: [{service: api}]}\n", i)
	}
	file := filepath.Join(c.dir, "service.yaml")
	err := os.WriteFile(file, []byte(config), 0o600)
	out := ""
	for _, args := range [][]string{
		{"apply", file}, {"deploy", "api", c.current.Listener.Addr().String()}, {"get", "listeners", "-o", "json"},
	} {
		if err == nil {
			out, err = c.pyservectl(ctx, args...)
		}
	}
	if err != nil {
		return fmt.Errorf("configure the service: %w\n%s", err, out)
	}
	var m struct {
		Listeners []struct {
			Name  string
			Nodes []struct{ Listen string }
		}
	}
	err = json.Unmarshal([]byte(out), &m)
	for _, l := range m.Listeners {
		for _, n := range l.Nodes {
			if l.Name == "queries" {
				c.tcp = append(c.tcp, n.Listen)
			}
		}
	}
	if len(c.tcp) == 0 {
		return errors.Join(err, fmt.Errorf("no TCP listener in %s", out))
	}
	return nil
}

func (c *deployCluster) stop() {
	c.process.Kill()
	c.current.Close()
}

// measure deploys a version under load, and kills the version that lost as soon as the command returns.
func (c *deployCluster) measure(ctx context.Context, v version) (run deployRun, err error) {
	var failed atomic.Int64
	var requests sync.WaitGroup
	began := time.Now()
	sending, stop := context.WithCancel(ctx)
	send := func(rate float64, addresses []string, query string, keepAlive bool) {
		requests.Go(func() {
			transport := &http.Transport{DisableKeepAlives: !keepAlive, MaxIdleConnsPerHost: 100}
			client := &http.Client{Transport: transport, Timeout: 30 * time.Second}
			defer client.CloseIdleConnections()
			for at := time.Now(); harness.Sleep(sending, time.Until(at)) == nil; {
				at = at.Add(time.Duration(rand.ExpFloat64() / rate * float64(time.Second)))
				address, route := addresses[rand.IntN(len(addresses))], rand.IntN(routes)
				for _, path := range visit() {
					requests.Go(func() {
						err := request(client,
							fmt.Sprintf("http://%s/route%d%s?%s", address, route, path, query))
						if err != nil && failed.Add(1) == 1 && !v.broken {
							fmt.Fprintf(os.Stderr, "first failure after %.1f s: %v\n",
								time.Since(began).Seconds(), err)
						}
					})
				}
			}
		})
	}
	send(deployRate, c.addresses, "", true)
	if v.long {
		send(5, c.addresses, "3s", true)
		send(5, c.tcp, "1s", false)
	}
	loser := v.start()
	out, err := c.pyservectl(ctx, "deploy", "api", loser.Listener.Addr().String())
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 {
		run.rolledBack, err = true, nil
	} else if err == nil {
		loser, c.current = c.current, loser
	}
	run.took = time.Since(began)
	loser.CloseClientConnections()
	loser.Close()
	err = errors.Join(err, harness.Sleep(ctx, time.Second))
	stop()
	requests.Wait()
	run.failed = failed.Load()
	lines := strings.Split(strings.TrimSpace(out), "\n")
	fmt.Fprintf(os.Stderr, "%s: %.1f s, %d failed: %s\n", v.name, run.took.Seconds(), run.failed, lines[len(lines)-1])
	if err == nil && !run.rolledBack && v.harmful() { // it must not be the next deploy's baseline
		defer c.current.Close()
		c.current = version{slower: 1}.start()
		_, err = c.pyservectl(ctx, "deploy", "api", c.current.Listener.Addr().String(), "--watch", "0s")
	}
	return run, err
}

// request sends a request, and returns an error unless it gets one of the application's usual responses.
func request(client *http.Client, url string) error {
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.Header.Get(harmedHeader) != "" || response.StatusCode > http.StatusInternalServerError {
		return fmt.Errorf("status %d: %.200q", response.StatusCode, body)
	}
	return err
}

func (v version) writeRow(out io.Writer, nodes int, runs []deployRun) {
	var took []time.Duration
	var failed []int64
	rolledBack := 0
	for _, run := range runs {
		took, failed = append(took, run.took), append(failed, run.failed)
		if run.rolledBack {
			rolledBack++
		}
	}
	slices.Sort(took)
	slices.Sort(failed)
	half, last := len(runs)/2, len(runs)-1
	met := rolledBack == len(runs) && failed[last] <= maxFailedByBad
	if !v.harmful() {
		met = rolledBack <= min(maxFalseRollback, last) && failed[last] == 0
	}
	fmt.Fprintf(out, "| %s | %d | %d | %d | %.1f, %.1f | %d, %d | %s |\n", v.name, nodes, len(runs), rolledBack,
		took[half].Seconds(), took[last].Seconds(), failed[half], failed[last], harness.Met(met))
}
