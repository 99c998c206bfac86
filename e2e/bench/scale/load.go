package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/pyserve/pyserve/e2e/bench/harness"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// backend is an HTTP server in this process.
type backend struct {
	server *http.Server
	port   int
	done   chan struct{}
}

// startBackend starts a backend that responds with responseBody.
func (b *bench) startBackend() (*backend, error) {
	return b.startServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, responseBody) }))
}

func (b *bench) startServer(handler http.Handler) (*backend, error) {
	address, err := porttest.FreeAddress()
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	out := &backend{port: l.Addr().(*net.TCPAddr).Port, done: make(chan struct{})}
	out.server = &http.Server{Handler: handler}
	go func() {
		defer close(out.done)
		out.server.Serve(l) // returns after close
	}()
	return out, nil
}

const responseBody = "measured\n"

func (b *backend) close() {
	b.server.Close()
	<-b.done
}

// Requests are sent at a fixed rate, even if earlier ones are delayed.
const (
	loadRate    = 250 // requests per second
	loadWorkers = 4   // connections
)

// sample holds the start and end times of a request.
type sample struct{ from, until time.Time }

// load is a load generator that sends requests to one URL.
type load struct {
	url    string
	client *http.Client
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu        sync.Mutex // guards the fields below
	samples   []sample
	failed    int
	lastError error
}

func startLoad(url string) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{
		url: url, cancel: cancel,
		client: &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: loadWorkers}},
	}
	began := time.Now()
	for i := range loadWorkers {
		l.group.Go(func() { l.work(ctx, began.Add(time.Duration(i)*time.Second/loadRate)) })
	}
	return l
}

// work sends a request every loadWorkers/loadRate seconds. A request delayed by the previous response is
// timed from when it was due. Goroutine wakeup latency does not count.
func (l *load) work(ctx context.Context, next time.Time) {
	const every = loadWorkers * time.Second / loadRate
	for ; ctx.Err() == nil; next = next.Add(every) {
		from := next
		if wait := time.Until(next); wait > 0 {
			if harness.Sleep(ctx, wait) != nil {
				return
			}
			from = time.Now()
		}
		err := l.get()
		l.record(sample{from, time.Now()}, err)
	}
}

func (l *load) get() error {
	response, err := l.client.Get(l.url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && (response.StatusCode != http.StatusOK || string(body) != responseBody) {
		err = fmt.Errorf("unexpected response: %s %.100q", response.Status, body)
	}
	return err
}

func (l *load) record(s sample, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.samples = append(l.samples, s)
	if err != nil {
		l.failed++
		l.lastError = err
	}
}

// stop stops the load and returns its samples. It returns an error if any response was wrong or missing.
func (l *load) stop() ([]sample, error) {
	l.cancel()
	l.group.Wait()
	l.client.CloseIdleConnections()
	if l.failed > 0 {
		return nil, fmt.Errorf("%d of %d requests failed; last error: %w", l.failed, len(l.samples), l.lastError)
	}
	return l.samples, nil
}

// latencies summarizes the durations of requests.
type latencies struct {
	Count int           `json:"count"`
	P50   time.Duration `json:"p50"`
	P99   time.Duration `json:"p99"`
	Max   time.Duration `json:"max"`
	// Number of requests that took longer than slowRequest.
	Slow int `json:"slow"`

	all []time.Duration
}

// slowRequest is the target for the maximum request latency while a node switches revisions.
const slowRequest = 10 * time.Millisecond

// add adds the requests that were in flight between from and until.
func (l *latencies) add(samples []sample, from, until time.Time) {
	for _, s := range samples {
		if s.from.Before(until) && s.until.After(from) {
			l.all = append(l.all, s.until.Sub(s.from))
		}
	}
	slices.Sort(l.all)
	l.Count, l.P50, l.P99, l.Max = len(l.all), harness.Quantile(l.all, 0.5), harness.Quantile(l.all, 0.99), harness.Quantile(l.all, 1)
	l.Slow = len(l.all) - countUpTo(l.all, slowRequest)
}

// countUpTo returns how many of the sorted durations do not exceed limit.
func countUpTo(sorted []time.Duration, limit time.Duration) int {
	n, _ := slices.BinarySearch(sorted, limit+1)
	return n
}

func (l latencies) String() string {
	if l.Count == 0 {
		return "none"
	}
	return fmt.Sprintf("p50 %s, p99 %s, longest %s ms; %s over %v",
		ms(l.P50), ms(l.P99), ms(l.Max), strconv.Itoa(l.Slow), slowRequest)
}
