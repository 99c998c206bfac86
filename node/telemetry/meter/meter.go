// Package meter counts data plane requests, connections and rejected messages, and exports them to
// Prometheus. Counting neither locks nor allocates. Failure classes and reject reasons are named in [Options]
// and passed by index.
//
// Counters are sharded by a number that the caller passes, such as a core, worker or connection number.
// Shards occupy separate cache lines, so counting is an uncontended atomic add as long as each is mostly used
// by one core. Any number is valid.
//
// Call NewSet and Register once, Route on a route's first request, Forget when the route is removed, and
// finally Unregister.
package meter

import (
	"errors"
	"fmt"
	"math/bits"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	maxShards = 32
	// maxClasses is the maximum number of failure classes. It is chosen so that shardCounters fills whole cache
	// lines.
	maxClasses = 12
	// unknown is the label for an out-of-range index. That is a caller bug, which should show in the metrics
	// rather than fail the request.
	unknown = "unknown"
)

// Possible senders of a rejected HTTP message.
const (
	Client = iota
	Backend
)

var sides = [...]string{Client: "client", Backend: "backend", 2: unknown}

// Options configures a Set.
type Options struct {
	// Shards is the number of counter shards, and thus the number of cores that can update counters without
	// contention. It is rounded up to a power of two and capped at 32. The default is GOMAXPROCS.
	Shards int
	// RejectReasons are the "reason" label values, indexed as in Rejected. They must be unique and not
	// "unknown".
	RejectReasons []string
	// Classes are the values of the "class" label, indexed as in Failed. There may be at most 12. They must be
	// unique, and none may be "unknown".
	Classes []string
}

func (o Options) validate() error {
	switch {
	case o.Shards < 0:
		return fmt.Errorf("meter: Options.Shards is %d, want 0 or more", o.Shards)
	case len(o.Classes) > maxClasses:
		return fmt.Errorf("meter: Options.Classes has %d entries, want at most %d", len(o.Classes), maxClasses)
	}
	if err := checkLabels(o.Classes); err != nil {
		return fmt.Errorf("meter: Options.Classes: %w", err)
	}
	if err := checkLabels(o.RejectReasons); err != nil {
		return fmt.Errorf("meter: Options.RejectReasons: %w", err)
	}
	return nil
}

// checkLabels rejects label values that would cause a Prometheus scrape to fail.
func checkLabels(labels []string) error {
	seen := map[string]bool{unknown: true}
	for _, label := range labels {
		switch {
		case !utf8.ValidString(label):
			return fmt.Errorf("%q is not UTF-8", label)
		case label == unknown:
			return fmt.Errorf("label %q is reserved for unlabeled indexes", label)
		case seen[label]:
			return fmt.Errorf("duplicate label %q", label)
		}
		seen[label] = true
	}
	return nil
}

// Set holds a node's counters. It is safe for concurrent use.
type Set struct {
	classes []string
	reasons []string
	mask    uint32          // shards - 1
	gauges  []gaugeCounters // indexed by shard
	// rejected is indexed by side and reason; the last reason is "unknown". It is not sharded, because the
	// connection closes after a rejection anyway.
	rejected [len(sides)][]atomic.Uint64

	// mu guards the fields below. Register and Unregister call the registry while holding it; no other lock
	// is taken under it.
	mu         sync.Mutex
	routes     map[string]*Route
	registerer prometheus.Registerer // nil unless Register succeeded
}

// gaugeCounters counts a shard's requests and connections. Each gauge is the difference between two monotonic
// counters. The struct is padded to two cache lines, because some processors fetch lines in pairs.
type gaugeCounters struct {
	started, finished atomic.Uint64 // requests
	opened, closed    atomic.Uint64 // connections
	_                 [128 - 4*8]byte
}

// NewSet returns an unregistered Set, or an error if an option is invalid.
func NewSet(o Options) (*Set, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	shards := shardsFor(o.Shards)
	s := &Set{
		classes: append(append([]string{}, o.Classes...), unknown),
		reasons: append(append([]string{}, o.RejectReasons...), unknown),
		mask:    uint32(shards - 1), gauges: make([]gaugeCounters, shards), routes: map[string]*Route{},
	}
	for side := range s.rejected {
		s.rejected[side] = make([]atomic.Uint64, len(s.reasons))
	}
	return s, nil
}

// shardsFor returns the shard count for n cores, or for GOMAXPROCS if n is 0. The count is a power of two, so
// that a bit mask maps any number to a shard.
func shardsFor(n int) int {
	if n == 0 {
		n = runtime.GOMAXPROCS(0)
	}
	return 1 << bits.Len(uint(min(n, maxShards)-1))
}

// Register registers the set with r. If r is nil, it does nothing. It either registers all metrics or none. A
// Set can be registered with one registry at a time.
func (s *Set) Register(r prometheus.Registerer) error {
	if r == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.registerer != nil {
		return errors.New("register request metrics: already registered")
	}
	if err := r.Register(s); err != nil {
		return fmt.Errorf("register request metrics: %w", err)
	}
	s.registerer = r
	return nil
}

// Unregister undoes a successful Register and otherwise does nothing. Registries identify collectors by
// metric name, so unregistering after a failure would remove the conflicting collector.
func (s *Set) Unregister() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.registerer != nil {
		s.registerer.Unregister(s)
		s.registerer = nil
	}
}

// Route returns the named route's counters, which remain valid until Forget. It takes a lock, so callers
// should cache the result.
//
// Call it on the first request, not while preparing a config: counters obtained before a Forget are no longer
// exported. A route's metrics appear once it has counted something.
func (s *Set) Route(name string) *Route {
	name = label(name)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.routes[name]
	if r == nil {
		r = &Route{name: name, classes: uint8(len(s.classes) - 1), mask: uint8(s.mask)}
		s.routes[name] = r
	}
	return r
}

// Forget stops exporting a removed route's metrics, even for requests still in flight. A new Route with the
// same name starts from zero.
func (s *Set) Forget(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.routes, label(name))
}

// label returns name as a metric label value. It replaces invalid UTF-8, which would break scraping.
func label(name string) string { return strings.ToValidUTF8(name, "\ufffd") }

// AddInFlight adds delta, which may be negative, to the in-flight request count. A request may start and
// finish on different shards.
func (s *Set) AddInFlight(shard uint32, delta int) {
	l := &s.gauges[shard&s.mask]
	addDelta(&l.started, &l.finished, delta)
}

// RequestsInFlight returns the number of in-flight requests.
func (s *Set) RequestsInFlight() uint64 {
	var started, ended uint64
	// Read the finished counters before the started counters, so that the difference cannot be negative.
	for i := range s.gauges {
		ended += s.gauges[i].finished.Load()
	}
	for i := range s.gauges {
		started += s.gauges[i].started.Load()
	}
	return started - ended
}

// Connections returns the number of open client connections and the total number accepted.
func (s *Set) Connections() (open, total uint64) {
	var closed uint64
	for i := range s.gauges { // read closed first; see RequestsInFlight
		closed += s.gauges[i].closed.Load()
	}
	for i := range s.gauges {
		total += s.gauges[i].opened.Load()
	}
	return total - closed, total
}

// AddConnections adds delta, which may be negative, to the open client connection count.
func (s *Set) AddConnections(shard uint32, delta int) {
	l := &s.gauges[shard&s.mask]
	addDelta(&l.opened, &l.closed, delta)
}

func addDelta(more, fewer *atomic.Uint64, delta int) {
	if delta < 0 {
		fewer.Add(uint64(-delta))
		return
	}
	more.Add(uint64(delta))
}

// Rejected counts a rejected message. side is Client or Backend, and reason is an index into
// Options.RejectReasons. Other values count as "unknown".
func (s *Set) Rejected(side, reason int) {
	counts := s.rejected[labelIndex(side, len(sides)-1)]
	counts[labelIndex(reason, len(counts)-1)].Add(1)
}

// labelIndex returns n if it is in [0, count), and otherwise count, the index of "unknown".
func labelIndex(n, count int) int {
	if uint(n) >= uint(count) {
		return count
	}
	return n
}
