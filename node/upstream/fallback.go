package upstream

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/pausable"
	"github.com/pyserve/pyserve/node/upstream/outlier"
	"github.com/pyserve/pyserve/node/wire/http2"
)

const (
	// fallbackDelay is the time to wait for a connection attempt before also trying another address (RFC 8305
	// section 5).
	fallbackDelay = 250 * time.Millisecond
	// affinityDelay replaces fallbackDelay for sticky and hashed requests. It outlasts one lost SYN, which is
	// retransmitted after a second (RFC 6298 section 2.1).
	affinityDelay = time.Second + fallbackDelay
	// maxFallbacks is the maximum number of other addresses that are dialed in parallel with a stalled
	// connection attempt.
	maxFallbacks = 3
)

// OpenFunc is [Backend.OpenAs], [Backend.OpenStream] or [Backend.OpenNegotiated].
type OpenFunc func(*Backend, context.Context, Identity) (*Conn, error)

// OpenWithFallback opens a connection to b. If b is an endpoint of a host name and its dial stalls, the name's
// other endpoints, except those in tried, are dialed in parallel. The returned connection may therefore belong
// to another endpoint, which shares b's Permit. A returned error always comes from b's dial. Set affinity to
// delay the fallback for a request that should stay on b.
//
// A stall is not a failure: if another endpoint connects first, b's dial finishes in the background, and counts
// against b only if it fails.
func (p *Pool) OpenWithFallback(
	ctx context.Context, b *Backend, tried []*Backend, affinity bool, open OpenFunc, as Identity,
) (*Conn, error) {
	if e := b.endpoint; e == nil || !e.parent.set.feed.isHost() || len(e.parent.Endpoints()) < 2 {
		return open(b, ctx, as)
	}
	begun, timeout := time.Now(), b.registry.options.ConnectTimeout
	if d, ok := pausable.Timeout(ctx); ok {
		timeout = d
	}
	// The dial may outlive ctx and the caller's buffers.
	own := as
	own.Name = bytes.Clone(as.Name)
	dialCtx, cancel := pausable.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer context.AfterFunc(ctx, func() {
		if ctx.Err() == context.Canceled { // a timeout must not be reported as a cancellation
			cancel()
		}
	})()
	var conn *Conn
	var err error
	pending, finish := context.WithCancel(context.Background())
	go func() {
		defer finish()
		defer cancel()
		conn, err = open(b, dialCtx, own)
	}()

	delay := fallbackDelay
	if affinity {
		delay = affinityDelay
	}
	// Wait at least twice the last dial time, so that an endpoint that is always slow keeps its share of the
	// requests.
	stall := time.NewTimer(max(delay, 2*time.Duration(b.dialTime.Load())))
	defer stall.Stop()
	select {
	case <-pending.Done():
		return conn, err
	case <-stall.C:
	}
	others := p.fallbacksFor(b, tried)
	other, _, otherErr := dialStaggered(pending, len(others), func(ctx context.Context, i int) (*Conn, error) {
		ctx, cancel := pausable.WithTimeout(ctx, timeout) // a shorter timeout would penalize a healthy endpoint
		defer cancel()
		return open(others[i], ctx, own)
	})
	if otherErr != nil {
		<-pending.Done()
		return conn, err
	}
	b.registry.finishInBackground(cancel, func() {
		if <-pending.Done(); err == nil {
			conn.Close()
		} else if isObserved(ctx) && !IsLocal(err) && !errors.Is(err, http2.ErrDeclined) {
			b.NoResponse(time.Since(begun), true)
			p.Observe(b, outlier.NoResponse)
			p.ObserveLatency(b, time.Since(begun), true)
		}
	})
	return other, nil
}

// finishInBackground runs wait in a goroutine. Close calls cancel and waits for that goroutine.
func (r *Registry) finishInBackground(cancel, wait func()) {
	stop := context.AfterFunc(r.closing, cancel)
	r.mu.Lock()
	closed := r.closed
	if !closed {
		r.abandoned.Go(func() {
			defer stop()
			wait()
		})
	}
	r.mu.Unlock()
	if closed {
		wait()
	}
}

// fallbacksFor returns the endpoints to try if a dial to b stalls. Endpoints of the other address family come
// first.
func (p *Pool) fallbacksFor(b *Backend, tried []*Backend) []*Backend {
	var others [2][]*Backend // other family, same family
	for _, e := range b.endpoint.parent.Endpoints() {
		_, ejected := p.Ejection(e)
		switch {
		case e == b || slices.Contains(tried, e) || ejected || e.responses.ejection.Load() != nil:
		case !e.acceptsTraffic() || e.Avoided() || e.Drained() != nil || e.listedAs() != model.EndpointActive:
		case e.endpoint.unproven && e.Verdict().State == Unknown && b.Verdict().State == Healthy:
		case e.Version() == HTTP10 && b.Version() != HTTP10: // the request may be chunked
		case strings.HasPrefix(e.Endpoint(), "[") != strings.HasPrefix(b.Endpoint(), "["):
			others[0] = append(others[0], e)
		default:
			others[1] = append(others[1], e)
		}
	}
	for _, list := range others {
		rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	}
	all := slices.Concat(others[:]...)
	return all[:min(len(all), maxFallbacks)]
}

// dialStaggered runs up to n dials and returns the first connection established and the index of its dial. Each
// dial starts when an earlier dial has failed, or fallbackDelay after the previous dial started.
func dialStaggered[C io.Closer](ctx context.Context, n int, dial func(context.Context, int) (C, error)) (C, int, error) {
	type result struct {
		conn  C
		index int
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, best := make(chan result), result{err: errNoEndpoints}
	for started, pending := 0, 0; ; {
		var delay <-chan time.Time
		if i := started; i < n && (i == 0 || ctx.Err() == nil) {
			started, pending, delay = started+1, pending+1, time.After(fallbackDelay)
			go func() {
				conn, err := dial(ctx, i)
				results <- result{conn, i, err}
			}()
		}
		if pending == 0 {
			return best.conn, best.index, best.err
		}
		select {
		case <-delay:
		case r := <-results:
			if pending--; best.err != nil {
				best = r
			} else if r.err == nil {
				r.conn.Close()
			}
			if best.err == nil {
				cancel()
			}
		}
	}
}
