package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// Environment variables for TestSoak: its duration ("5m") and the seed of an earlier run. The same seed
// reproduces the random choices, but not their timing.
const (
	soakVariable     = "SOAK"
	soakSeedVariable = "SOAK_SEED"
)

// shortSoak is the default duration.
const shortSoak = 8 * time.Second

// TestSoak runs two clusters, one of them with TLS to clients and backends. Both nodes of each receive every
// kind of traffic, while clients abort, backends are killed and restarted, and a config is applied every
// second. It checks that
//   - every response belongs to its request and has the right bytes,
//   - no retryable request fails while a backend is available,
//   - no tunnel closes unless its route changes,
//   - all connections, goroutines and memory are released afterwards.
//
// It does not run in parallel with other tests, since it measures its processes and would slow the others
// down.
func TestSoak(t *testing.T) {
	length := shortSoak
	if text := os.Getenv(soakVariable); text != "" {
		var err error
		if length, err = time.ParseDuration(text); err != nil {
			t.Fatalf("%s: %v", soakVariable, err)
		}
	}
	seed := rand.Uint64()
	if text := os.Getenv(soakSeedVariable); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("%s: %v", soakSeedVariable, err)
		}
	}
	t.Logf("%s; to repeat the random choices: %s=%d", length, soakSeedVariable, seed)
	// The group makes the two clusters run in parallel only with each other.
	t.Run("clusters", func(t *testing.T) {
		t.Run("plain", func(t *testing.T) {
			t.Parallel()
			newSoak(t, seed, length, false).run()
		})
		t.Run("TLS", func(t *testing.T) {
			t.Parallel()
			newSoak(t, seed+1, length, true).run()
		})
	})
}

// soak is a cluster with its backends and traffic.
type soak struct {
	t       *testing.T
	seed    uint64
	length  time.Duration
	cluster *cluster
	tls     *tls.Config // client config; nil for plaintext
	bytes   []byte      // the source of all bodies

	// The backends of the route /mixed. The first is never killed, so one is always available. A request has two
	// attempts, so it survives one outage.
	mixed   []*killableBackend
	steady  *killableBackend // the backend of /steady: it is never killed, and its route never changes
	outages outages

	serving    atomic.Int32 // in-flight requests at the backends
	incomplete sync.Map     // ids of requests with an incomplete head: no backend may receive them
	responding sync.Map     // ids of requests whose response has started and needs several writes

	done, excused tally // completed exchanges, and failures that an outage explains, by kind of traffic
	violations    atomic.Int32
	stop          context.CancelFunc
}

func newSoak(t *testing.T, seed uint64, length time.Duration, secure bool) *soak {
	s := &soak{t: t, seed: seed, length: length, bytes: make([]byte, 4<<20)}
	rand.NewChaCha8([32]byte{byte(seed)}).Read(s.bytes)
	s.cluster = newCluster(t)
	var backends *tls.Config
	if secure {
		authority := certtest.New(t)
		pair := authority.Issue(t, "127.0.0.1")
		s.cluster.write("cert.pem", string(pair.ChainPEM))
		s.cluster.write("key.pem", string(pair.KeyPEM))
		s.cluster.write("ca.pem", string(authority.PEM))
		s.tls = &tls.Config{RootCAs: authority.Pool(), ServerName: "127.0.0.1"}
		backends = &tls.Config{Certificates: []tls.Certificate{pair.TLS}}
	}
	for _, name := range []string{"anchor", "m1", "m2"} {
		s.mixed = append(s.mixed, newKillableBackend(s, name, backends))
	}
	s.steady = newKillableBackend(s, "steady", nil)
	// The debug log has a line for every retry, and this process keeps it in memory.
	s.cluster.addNode("n1", "--log-level", "info")
	s.cluster.addNode("n2", "--log-level", "info", "--access-log", filepath.Join(s.cluster.dir, "access.log"),
		"--access-log-format", "json")
	for _, n := range s.cluster.nodes {
		s.cluster.start(n)
	}
	for _, n := range s.cluster.nodes {
		s.cluster.connected(n.name)
	}
	return s
}

// document returns config number i. The route /steady never changes; config 0 has all backends and policies.
func (s *soak) document(i int) string {
	var b strings.Builder
	b.WriteString("server:\n  host: 127.0.0.1\n  reverse_proxy:\n    - path: /mixed\n      health_check: {type: tcp, interval: 1s}\n")
	if s.tls != nil {
		b.WriteString("      tls: {ca_file: ./ca.pem}\n")
	}
	b.WriteString(mixedPolicies(i))
	b.WriteString("      backends:\n")
	for k, m := range s.mixed {
		if k > 0 && i%5 == k { // some configs omit a backend
			continue
		}
		fmt.Fprintf(&b, "        - {host: 127.0.0.1, port: %d, ssl: %t, weight: %d}\n", m.port, s.tls != nil, 1+(i+k)%3)
	}
	fmt.Fprintf(&b, "    - {path: /steady, host: 127.0.0.1, port: %d}\n", s.steady.port)
	fmt.Fprintf(&b, "    - {path: /passing-%d, host: 127.0.0.1, port: %d}\n", i, s.steady.port)
	if s.tls != nil {
		b.WriteString("ssl:\n  enabled: true\n  cert_file: ./cert.pem\n  key_file: ./key.pem\n")
	}
	return b.String()
}

// mixedPolicies returns the policies of /mixed in config number i: varying combinations of policies that must
// be invisible to clients.
func mixedPolicies(i int) string {
	ways := []string{"round_robin", "least_request", "random", "p2c_ewma", "ring_hash, hash: {on: path}", "maglev, hash: {on: client_ip}"}
	text := fmt.Sprintf("      load_balancing: {policy: %s}\n", ways[i%len(ways)])
	for k, policy := range []string{
		"circuit_breaker: {max_connections: 5000, max_requests: 10000, max_pending: 10}",
		"outlier_detection: {consecutive_failures: 3, base_ejection_time: 300ms}",
		"retries: {attempts: 3, on: [connect_failure], budget_percent: 1000}",
		"rate_limit: {requests: 1000000, key: route}",
		"request_headers: {set: {X-Soak: \"{path}\"}, remove: [X-Nothing]}",
		"response_headers: {add: {X-Soak: \"{client_ip}\"}}",
		"sticky: {cookie: soak}",
		"slow_start: 1s",
	} {
		if i%(k+2) == 0 { // all of them for i == 0
			text += "      " + policy + "\n"
		}
	}
	return text
}

// run runs the traffic for s.length and checks the result.
func (s *soak) run() {
	s.cluster.mustApply(s.document(0))
	before := s.usages()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	s.stop = stop
	var running sync.WaitGroup
	s.traffic(ctx, &running)
	running.Go(func() { s.killAndRestart(ctx) })
	memorySamples := s.sampleMemory(ctx, &running)
	applies := s.applyEverySecond(ctx)
	testenv.Poll(s.t, 4*patience, maxPoll, "everything has occurred", func() string { return s.missing(ctx) })
	stop()
	s.wait(&running)
	for _, m := range s.mixed {
		m.start()
	}
	s.cluster.mustApply(s.document(0))

	s.t.Logf("%d applies, %d outages; done: %s; excused: %s", applies, s.outages.count(), &s.done, &s.excused)
	s.checkReleased(before)
	memorySamples.check(s.t, s.length)
}

// wait waits for the traffic to finish. The longest exchange may take a minute.
func (s *soak) wait(running *sync.WaitGroup) {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		running.Wait()
	}()
	timeout := time.NewTimer(4 * patience)
	defer timeout.Stop()
	select {
	case <-ended:
	case <-timeout.C:
		s.t.Fatalf("the traffic does not end; done: %s", &s.done)
	}
}

// applyEverySecond applies a new config every second until s.length has elapsed or ctx is done.
func (s *soak) applyEverySecond(ctx context.Context) (applied int) {
	over := time.NewTimer(s.length)
	defer over.Stop()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-over.C:
			return applied
		case <-ctx.Done():
			return applied
		case <-tick.C:
			applied++
			s.cluster.mustApply(s.document(applied))
		}
	}
}

// killAndRestart kills and restarts random backends, one at a time.
func (s *soak) killAndRestart(ctx context.Context) {
	r := rand.New(rand.NewPCG(s.seed, 1))
	for pause(ctx, between(r, 50*time.Millisecond, 500*time.Millisecond)) {
		m := s.mixed[1+r.IntN(len(s.mixed)-1)]
		over := s.outages.begin()
		m.kill(r.IntN(2) == 0)
		pause(ctx, between(r, 20*time.Millisecond, time.Second))
		m.start()
		over()
	}
}

// violation reports an error that no outage explains. It stops the traffic after ten violations.
func (s *soak) violation(format string, args ...any) {
	n := s.violations.Add(1)
	if n <= 10 {
		s.t.Errorf(format, args...)
	}
	if n == 10 {
		s.stop()
	}
}

// missing names the kinds of traffic that have not completed yet. Kinds are chosen at random, so rare ones
// take longer on a busy machine. After ten violations the traffic has stopped, so no more can complete.
func (s *soak) missing(ctx context.Context) string {
	if ctx.Err() != nil {
		return ""
	}
	var names []string
	for _, k := range append(kindsOfHTTP1(), kindsOfHTTP2()...) {
		if s.done.of(k.name) == 0 {
			names = append(names, k.name)
		}
	}
	if s.done.of(longTunnel) == 0 {
		names = append(names, longTunnel)
	}
	if s.outages.count() == 0 {
		names = append(names, "an outage")
	}
	return strings.Join(names, "; ")
}

// outages records when backends of the route /mixed were down.
type outages struct {
	mu   sync.Mutex // guards list
	list []outage
}

type outage struct{ from, to time.Time } // to is zero during the outage

// begin is called before a backend is killed, and the returned function after its restart.
func (o *outages) begin() (over func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	i := len(o.list)
	o.list = append(o.list, outage{from: time.Now()})
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.list[i].to = time.Now()
	}
}

// since returns the number of outages that overlap the time since began.
func (o *outages) since(began time.Time) (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for i := len(o.list) - 1; i >= 0 && (o.list[i].to.IsZero() || o.list[i].to.After(began)); i-- {
		n++
	}
	return n
}

func (o *outages) count() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.list)
}

// pause waits for d. It returns false if ctx is done first.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
}
