package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/stats"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// lightFleet holds the light nodes of a cluster.
type lightFleet struct {
	addresses []string // control node addresses
	bundles   *bundleCache
	nodes     []*lightNode
	// onEndpoints is called with each node's endpoint list updates. If nil, the nodes do not subscribe.
	onEndpoints func(*fleetv1.EndpointUpdate)

	received  counter
	connected atomic.Int64 // number of nodes that have received a Welcome
	// Times of the first and last commit since resetCommitTimes, in Unix nanoseconds, or zero if there was
	// none.
	first, last atomic.Int64

	mu      sync.Mutex     // guards the fields below
	invalid []error        // one per bundle that failed verification
	breaks  map[string]int // broken streams by reason
	// Times at which nodes received a Welcome since resetWelcomes, in order.
	welcomes []time.Time
}

// counter implements [stats.Handler]. It counts received message bytes, including gRPC's five-byte prefix but
// excluding HTTP/2 and TLS overhead.
type counter struct{ bytes atomic.Int64 }

func (c *counter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (c *counter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (c *counter) HandleConn(context.Context, stats.ConnStats)                       {}

// HandleRPC is called for each gRPC stats event on a stream.
func (c *counter) HandleRPC(_ context.Context, s stats.RPCStats) {
	if in, ok := s.(*stats.InPayload); ok {
		c.bytes.Add(int64(in.WireLength))
	}
}

// committed records that a node has just committed a bundle.
func (f *lightFleet) committed() {
	now := time.Now().UnixNano()
	f.first.CompareAndSwap(0, now)
	for {
		last := f.last.Load()
		if last >= now || f.last.CompareAndSwap(last, now) {
			return
		}
	}
}

// resetCommitTimes clears the first and last commit times. Call it before an apply.
func (f *lightFleet) resetCommitTimes() {
	f.first.Store(0)
	f.last.Store(0)
}

// welcomed records that a node has just connected.
func (f *lightFleet) welcomed() {
	f.connected.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.welcomes = append(f.welcomes, time.Now())
}

func (f *lightFleet) resetWelcomes() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.welcomes = nil
}

// busiestSecond returns the highest number of nodes that connected within a second.
func (f *lightFleet) busiestSecond() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return mostWithin(f.welcomes, time.Second)
}

// mostWithin returns the largest number of timestamps in any window of length d. times must be sorted.
func mostWithin(times []time.Time, d time.Duration) (most int) {
	first := 0
	for i, t := range times {
		for t.Sub(times[first]) >= d {
			first++
		}
		most = max(most, i-first+1)
	}
	return most
}

func (f *lightFleet) addInvalid(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.invalid = append(f.invalid, err)
}

func (f *lightFleet) addBreak(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.breaks == nil {
		f.breaks = map[string]int{}
	}
	f.breaks[err.Error()]++
}

// invalidBundles returns an error if a node has received a bundle that failed verification.
func (f *lightFleet) invalidBundles() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.invalid) == 0 {
		return nil
	}
	return fmt.Errorf("%d bundles failed verification; first error: %w", len(f.invalid), f.invalid[0])
}

func (f *lightFleet) close() { f.each(f.nodes, (*lightNode).disconnect) }

func (f *lightFleet) each(nodes []*lightNode, do func(*lightNode)) {
	var group sync.WaitGroup
	for _, n := range nodes {
		group.Go(func() { do(n) })
	}
	group.Wait()
}

// connect opens the streams of all nodes and waits until each has received a Welcome.
func (f *lightFleet) connect(ctx context.Context) error {
	for _, n := range f.nodes {
		if n.cancel == nil {
			n.connect()
		}
	}
	return f.awaitConnected(ctx)
}

// defaultTimeout bounds every wait without its own timeout.
const defaultTimeout = 2 * time.Minute

func (f *lightFleet) awaitConnected(ctx context.Context) error {
	err := poll(ctx, 5*time.Millisecond, func() (bool, error) { return int(f.connected.Load()) == len(f.nodes), nil })
	if err != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		return fmt.Errorf("%d of %d nodes are connected: %w; stream errors: %v", f.connected.Load(), len(f.nodes), err, f.breaks)
	}
	return nil
}

// poll calls check until it returns true or an error.
func poll(ctx context.Context, every time.Duration, check func() (bool, error)) error {
	ctx, cancel := context.WithTimeoutCause(ctx, defaultTimeout, fmt.Errorf("timed out after %v", defaultTimeout))
	defer cancel()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		done, err := check()
		if done || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// enrollConcurrency is the number of concurrent enrollments.
const enrollConcurrency = 16

// grow enrolls nodes until the fleet has count nodes. trust is the TLS config that verifies the control node's
// certificate.
func (f *lightFleet) grow(ctx context.Context, count int, token string, trust *tls.Config) error {
	conn, err := grpc.NewClient("passthrough:///"+f.addresses[0], grpc.WithTransportCredentials(credentials.NewTLS(trust)))
	if err != nil {
		return err
	}
	defer conn.Close()
	client := fleetv1.NewEnrollmentClient(conn)
	first := len(f.nodes)
	nodes, errs := make([]*lightNode, count-first), make([]error, count-first)
	slots := make(chan struct{}, enrollConcurrency)
	var group sync.WaitGroup
	for i := range nodes {
		slots <- struct{}{}
		group.Go(func() {
			nodes[i], errs[i] = f.enroll(ctx, client, first+i, token, trust)
			<-slots
		})
	}
	group.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	f.nodes = append(f.nodes, nodes...)
	return nil
}

// enroll exchanges the token for an identity, which is kept in memory only.
func (f *lightFleet) enroll(
	ctx context.Context, client fleetv1.EnrollmentClient, number int, token string, trust *tls.Config,
) (*lightNode, error) {
	name := fmt.Sprintf("light-%04d", number)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, defaultTimeout)
	defer cancel()
	response, err := client.Enroll(ctx, &fleetv1.EnrollRequest{Token: token, Name: name, CertificateRequest: request})
	if err != nil {
		return nil, fmt.Errorf("enroll %s: %w", name, err)
	}
	id := response.GetIdentity()
	f.bundles.setReleaseKey(id.GetReleaseKey())
	own := trust.Clone()
	own.Certificates = []tls.Certificate{{Certificate: [][]byte{id.GetCertificate()}, PrivateKey: key}}
	return &lightNode{name: name, number: number, fleet: f, tls: own, boot: rand.Text()}, nil
}
