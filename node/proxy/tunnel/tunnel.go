// Package tunnel forwards data between two connections after an HTTP upgrade. It is independent of HTTP and
// backends, and parses only WebSocket frame headers, to count messages and to find a boundary for a Close
// frame.
//
// There are two implementations:
//   - On Linux, a tunnel between plain TCP connections is an epollTunnel. A reactor serves many with one
//     goroutine, so an idle tunnel costs a few hundred bytes. These tunnels can be handed to another process;
//     see [Set.Suspend].
//   - Any other tunnel is a goroutineTunnel, with one goroutine per direction.
//
// Idle tunnels hold no buffer, except 512 bytes per direction that cannot be polled, such as TLS.
//
// The proxy closes WebSockets gracefully: after the current frame, it sends both sides a Close frame with
// status 1001 and waits a few seconds for their replies. Other tunnels are closed immediately.
//
// Call [NewSet], then [Set.Start] for each tunnel, [Set.Retain] whenever the owners change, and finally
// [Set.Close].
package tunnel

import (
	"cmp"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/pyserve/pyserve/node/wire/batch"
)

// ErrSetClosed is returned by Start after the set was closed.
var ErrSetClosed = errors.New("tunnel: set is closed")

// ErrIdle is the result of a tunnel that reached its idle timeout.
var ErrIdle = errors.New("tunnel: idle timeout")

// ErrPassedOn is the result of a tunnel handed over to another process.
var ErrPassedOn = errors.New("tunnel: handed over to another process")

// ErrClosed is the result of a tunnel closed by Close, Retain or Drain.
var ErrClosed = errors.New("tunnel: closed by the proxy")

const (
	// defaultIdle is the default value of the timeouts.websocket_idle setting.
	defaultIdle = time.Hour
	// defaultSpread keeps the clients of a removed route from reconnecting all at once, yet is short enough
	// for an operator waiting for a backend's tunnels to close.
	defaultSpread = 10 * time.Second
)

// Options configures a Set. The zero value is valid.
type Options struct {
	// Idle is the timeout for inactivity in both directions. Zero means one hour.
	Idle time.Duration
	// Spread is the duration over which Retain closes tunnels, starting immediately. Zero means 10 s.
	Spread time.Duration
	// Batcher, if non-nil, batches the reactors' writes.
	Batcher *batch.Batcher
}

// Tunnel holds the parameters that Start needs to start a tunnel.
type Tunnel struct {
	// Client and Backend are required. Start takes ownership of them.
	Client, Backend net.Conn
	// FromClient and FromBackend hold data already read from the connections, to be forwarded first.
	FromClient, FromBackend []byte
	// WebSocket indicates that both directions carry only WebSocket frames (RFC 6455).
	WebSocket bool
	// Idle is the idle timeout. Zero means Options.Idle, and a negative value disables it.
	Idle time.Duration
	// Owner determines the tunnel's lifetime; see Retain. It may be nil.
	Owner any
	// State, if non-nil, resumes a tunnel from another process.
	State *State
	// Ended, if non-nil, is called once on a Set goroutine when the tunnel finishes. Close waits for it.
	Ended func(Summary)
	// EndedNeverBlocks allows calling Ended on a goroutine that serves other tunnels, or during a call of
	// a Set method. Ended must then not use the Set.
	EndedNeverBlocks bool
}

// Traffic counts the data forwarded in one direction, excluding the proxy's own Close frames.
type Traffic struct {
	Bytes uint64 `json:"bytes"`
	// Messages counts WebSocket data frames with the FIN bit. It is zero for other protocols.
	Messages uint64 `json:"messages"`
}

func (t *Traffic) add(other Traffic) {
	t.Bytes += other.Bytes
	t.Messages += other.Messages
}

// Totals holds the traffic counters for both directions of a tunnel.
type Totals struct {
	ToBackend Traffic `json:"to_backend"`
	ToClient  Traffic `json:"to_client"`
}

// Add adds the traffic of other.
func (t *Totals) Add(other Totals) {
	t.ToBackend.add(other.ToBackend)
	t.ToClient.add(other.ToClient)
}

// Summary describes a finished tunnel.
type Summary struct {
	Totals
	// Err is nil if both sides closed normally. Otherwise it is the first cause: ErrIdle, ErrClosed or a
	// connection error.
	Err error
}

// tunnelInfo is the per-tunnel state common to both implementations.
type tunnelInfo struct {
	owner     any
	onEnded   func(Summary)
	webSocket bool

	// Guarded by the set's mu.
	ending   bool // the Set is closing the tunnel
	unowned  bool // scheduled for closing by Retain
	draining bool // scheduled for closing by the active Drain
}

// liveTunnel is an open goroutineTunnel or epollTunnel.
type liveTunnel interface {
	info() *tunnelInfo
	totals() Totals
	// closeGracefully starts the closing handshake, which takes up to frameTimeout plus closeTimeout. It does
	// not wait.
	closeGracefully()
	// abort closes both connections without a handshake. It does not wait.
	abort(err error)
}

// Set manages open tunnels. It is safe for concurrent use.
type Set struct {
	idle, spread               time.Duration
	smallBuffers, largeBuffers sync.Pool      // pools of *[]byte
	aborts                     sync.WaitGroup // one goroutine per abort, because closing a TLS connection can block for seconds
	sweeps                     sync.WaitGroup // Retain and Drain goroutines
	sealing                    sync.WaitGroup // CloseAfter goroutine
	closeStarted               chan struct{}  // closed when Close starts
	reactors                   reactors

	// starts guards successor. It is read-locked while a tunnel starts, so that Suspend finds every tunnel
	// started before HandOver. Lock order: starts, reactor.mu.
	starts    sync.RWMutex
	successor func(Suspended) bool // set by HandOver, or nil

	// mu guards the fields below. Lock order: reactor.mu, Set.mu, goroutineTunnel.mu.
	mu          sync.Mutex
	live        map[liveTunnel]struct{}
	endedTotals Totals         // totals of finished tunnels
	keep        func(any) bool // set by Retain; nil keeps all tunnels
	stopDrain   chan struct{}  // closed to cancel the active Drain; nil if there is none
	closed      bool           // Close was called; new tunnels are closed immediately
	sealed      bool           // new tunnels are rejected
	empty       chan struct{}  // closed when sealed is set and live is empty
}

// NewSet creates an empty Set.
func NewSet(o Options) *Set {
	s := &Set{
		idle: o.Idle, spread: o.Spread, live: make(map[liveTunnel]struct{}),
		closeStarted: make(chan struct{}), empty: make(chan struct{}),
	}
	if s.idle <= 0 {
		s.idle = defaultIdle
	}
	if s.spread <= 0 {
		s.spread = defaultSpread
	}
	s.reactors.enable(o.Batcher)
	s.smallBuffers.New = func() any { b := make([]byte, smallBufferSize); return &b }
	s.largeBuffers.New = func() any { b := make([]byte, largeBufferSize); return &b }
	return s
}

// Len returns the number of live tunnels.
func (s *Set) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.live)
}

// Totals returns the traffic of all tunnels, including finished ones. It never decreases.
func (s *Set) Totals() Totals {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.endedTotals
	for l := range s.live {
		sum.Add(l.totals())
	}
	return sum
}

// Start starts forwarding between the connections and returns. EOF from one side is propagated as a
// half-close (TCP FIN or TLS close_notify) while the other direction continues. If a connection does not
// support half-close, or on any error, the whole tunnel is closed.
//
// The connections must have no deadlines, and the caller must not use them afterwards. Plain TCP connections
// are closed, and the tunnel keeps their sockets. The only possible error is ErrSetClosed, in which case
// the connections are closed and Ended is not called.
func (s *Set) Start(t Tunnel) error {
	if started, err := s.startOnReactor(t); started {
		return err
	}
	l := newGoroutineTunnel(s, t)
	retained, err := s.add(l)
	if err != nil {
		l.close(err)
		return err
	}
	if idle := cmp.Or(t.Idle, s.idle); idle > 0 {
		l.closeWhenIdle(idle)
	}
	if !retained {
		s.closeTunnel(l)
	}
	go l.toBackend.run()
	go l.toClient.run()
	return nil
}

// add registers a tunnel. retained is false if it must be closed immediately, because its owner was removed
// during the upgrade or the Set is closing.
func (s *Set) add(l liveTunnel) (retained bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sealed {
		return false, ErrSetClosed
	}
	s.live[l] = struct{}{}
	info := l.info()
	info.ending = s.closed || s.keep != nil && !s.keep(info.owner)
	return !info.ending, nil
}

// remove unregisters a finished tunnel and adds its counters to the set's totals. It is called once per tunnel.
func (s *Set) remove(l liveTunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endedTotals.Add(l.totals())
	delete(s.live, l)
	if s.sealed && len(s.live) == 0 {
		close(s.empty)
	}
}
