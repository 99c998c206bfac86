// Package tunnel forwards data between two connections after an HTTP upgrade, until both have ended. It owns the connections from
// then on.
//
// The package knows nothing about HTTP or backends. It parses only the headers of WebSocket frames, to count messages and to find
// a position where it can insert a Close frame.
//
// There are two implementations:
//   - On Linux, a tunnel between two plain TCP connections is an epollTunnel. A reactor serves many of them with one
//     goroutine, so an idle tunnel takes a few hundred bytes.
//   - All other tunnels are a goroutineTunnel, with a goroutine for each direction.
//
// Idle tunnels hold no buffer, except 512 bytes for each direction that cannot be polled, such as TLS.
//
// When the proxy ends a WebSocket, it closes it gracefully: it sends a Close frame with status 1001 to both sides after the
// current frame, and waits a few seconds for their responses. It closes other tunnels immediately.
//
// Another process can continue the tunnels between plain TCP connections: see Suspend.
//
// Order of calls: NewSet; Start for each tunnel, concurrently; Retain when the owners of tunnels change; Close once, which ends
// all tunnels and waits for them.
package tunnel

import (
	"cmp"
	"errors"
	"net"
	"sync"
	"time"
)

// ErrClosed is returned by Start after the set was closed.
var ErrClosed = errors.New("tunnel: set is closed")

// ErrIdle is the result of a tunnel that transferred no data for the idle timeout.
var ErrIdle = errors.New("tunnel: idle for too long")

// ErrPassedOn is the result of a tunnel that another process continues.
var ErrPassedOn = errors.New("tunnel: continues in another process")

// ErrEnded is the result of a tunnel that the proxy has ended, by Close, Retain or Drain.
var ErrEnded = errors.New("tunnel: ended by the proxy")

const (
	// defaultIdle is the default of timeouts.websocket_idle.
	defaultIdle = time.Hour
	// defaultSpread prevents all clients of a removed route from reconnecting at once. It is short enough for an operator who
	// waits until a backend has no more tunnels.
	defaultSpread = 10 * time.Second
)

// Options configures a Set. The zero value is valid.
type Options struct {
	// Idle is the idle timeout: a tunnel ends if no data was transferred in either direction for this long. 0: one hour.
	Idle time.Duration
	// Spread is the time over which Retain ends tunnels. The first ends immediately, the others at equal intervals. 0: 10 s.
	Spread time.Duration
}

// Tunnel describes a tunnel for Start.
type Tunnel struct {
	// Client and Backend are required. The Set owns them from Start on.
	Client, Backend net.Conn
	// FromClient and FromBackend are data that was already read from the connections and must be forwarded first.
	FromClient, FromBackend []byte
	// WebSocket reports that both directions consist of WebSocket frames (RFC 6455), from the first byte on.
	WebSocket bool
	// Idle is the idle timeout. 0: Options.Idle. Negative: none.
	Idle time.Duration
	// Owner decides how long the tunnel lives: see Retain. Nil is a valid owner.
	Owner any
	// State continues a tunnel of another process. Nil: the tunnel is new.
	State *State
	// Ended is called once when the tunnel has ended, on a goroutine of the Set. Close waits for it. Nil: no call.
	Ended func(Summary)
}

// Traffic is the data that was forwarded in one direction, without Close frames of the proxy.
type Traffic struct {
	Bytes uint64 `json:"bytes"`
	// Messages is the number of WebSocket messages: data frames with the FIN bit. 0 for other protocols.
	Messages uint64 `json:"messages"`
}

func (t *Traffic) add(other Traffic) {
	t.Bytes += other.Bytes
	t.Messages += other.Messages
}

// Totals is the traffic of both directions.
type Totals struct {
	ToBackend Traffic `json:"to_backend"`
	ToClient  Traffic `json:"to_client"`
}

// Add adds the traffic of other.
func (t *Totals) Add(other Totals) {
	t.ToBackend.add(other.ToBackend)
	t.ToClient.add(other.ToClient)
}

// Summary describes a tunnel that has ended.
type Summary struct {
	Totals
	// Err is nil if both sides ended normally. Otherwise it is the first cause: ErrIdle, ErrEnded or the error of a connection.
	Err error
}

// tunnelInfo is the part of a live tunnel that the Set needs, common to both implementations.
type tunnelInfo struct {
	owner     any
	onEnded   func(Summary)
	webSocket bool

	// Guarded by the set's mu.
	ending   bool // the Set has decided to end the tunnel
	unowned  bool // Retain will end the tunnel later
	draining bool // the active Drain will
}

// liveTunnel is a tunnel that has not ended: a goroutineTunnel or an epollTunnel.
type liveTunnel interface {
	info() *tunnelInfo
	totals() Totals
	// closeGracefully starts to send Close frames and wait for the responses, which takes up to frameTimeout plus closeTimeout.
	// It returns immediately.
	closeGracefully()
	// abort closes both connections immediately. It does not wait for that.
	abort(err error)
}

// Set manages the live tunnels. Its methods may be called concurrently.
type Set struct {
	idle, spread               time.Duration
	smallBuffers, largeBuffers sync.Pool      // of *[]byte
	aborts                     sync.WaitGroup // one goroutine per abort, because closing a TLS connection can block for seconds
	sweeps                     sync.WaitGroup // goroutines of Retain and Drain
	sealing                    sync.WaitGroup // goroutine of CloseAfter
	closeStarted               chan struct{}  // closed when closed is set
	reactors                   reactors

	// starts guards successor. It is held for reading while a tunnel starts here, so that Suspend finds all that have started before
	// PassOn. Lock order: starts, reactor.mu.
	starts    sync.RWMutex
	successor func(Suspended) bool // from PassOn; nil: new tunnels stay here

	// mu guards the fields below. Lock order: reactor.mu, Set.mu, goroutineTunnel.mu.
	mu          sync.Mutex
	live        map[liveTunnel]struct{}
	endedTotals Totals         // totals of the tunnels that have ended
	keep        func(any) bool // from Retain; nil: keep all tunnels
	stopDrain   chan struct{}  // stops a Drain when closed; nil: none was begun, or Undrain was called
	closed      bool           // Close was called; new tunnels are ended immediately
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
	s.reactors.enable()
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

// Totals returns the traffic of all tunnels, including those that have ended. It never decreases.
func (s *Set) Totals() Totals {
	s.mu.Lock()
	defer s.mu.Unlock()
	sum := s.endedTotals
	for l := range s.live {
		sum.Add(l.totals())
	}
	return sum
}

// Start begins to forward data between the connections and returns. When one side ends its direction, the tunnel ends it on the
// other side as well (TCP FIN or TLS close_notify), and the other direction continues. If a connection does not support
// half-close, the whole tunnel ends. An error on either side ends the tunnel immediately.
//
// The connections must have no deadlines, and the caller must not use them afterwards. Plain TCP connections are closed and
// replaced by duplicates of their sockets. The error is ErrClosed; the connections are closed then, and Ended is not called.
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

// add registers a tunnel. retained is false if the tunnel must end immediately, because its owner was removed while the upgrade
// was in progress, or because the Set is closing.
func (s *Set) add(l liveTunnel) (retained bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sealed {
		return false, ErrClosed
	}
	s.live[l] = struct{}{}
	info := l.info()
	info.ending = s.closed || s.keep != nil && !s.keep(info.owner)
	return !info.ending, nil
}

// remove is called once for each tunnel, after it has ended completely.
func (s *Set) remove(l liveTunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endedTotals.Add(l.totals())
	delete(s.live, l)
	if s.sealed && len(s.live) == 0 {
		close(s.empty)
	}
}
