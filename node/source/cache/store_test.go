package cache

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/source"
)

// bodyOrigin is an origin whose response body has not arrived yet.
type bodyOrigin struct {
	source.Origin
	body io.Reader
}

func (o bodyOrigin) Body() (io.Reader, bool) { return o.body, false }

func newTestStore() *Store { return NewStore(nil, slog.New(slog.DiscardHandler)) }

var testRoute = &Route{maxObject: 1 << 30}

// fetching returns a transaction that leads the fetch of a URL.
func fetching(s *Store, url string, body io.Reader) *transaction {
	t := &transaction{route: testRoute, store: s, origin: bodyOrigin{body: body}}
	t.key, t.urlEnd = []byte(url), len(url)
	t.shard = s.shardOf(t.key)
	t.pending = t.shard.announce(t.route, t.key, t.urlEnd)
	t.flight, _ = t.shard.join(t.route, t.flightKey())
	return t
}

// download fills a body, which the transaction holds until Reset. length is size or -1.
func download(s *Store, url string, size, length int64) *transaction {
	t := fetching(s, url, io.LimitReader(zeros{}, size))
	if r := (&filter.Response{Status: http.StatusOK, Length: length}); t.startFill(r, nil, t.entryAt(t.key)) {
		r.Reader.Close()
	}
	return t
}

// hit returns a transaction that holds the stored response for a URL, or nil.
func hit(s *Store, url string) *transaction {
	t := &transaction{route: testRoute, store: s, shard: s.shardOf([]byte(url))}
	t.setEntry(t.shard.get(t.route, []byte(url)))
	if t.entry == nil {
		return nil
	}
	t.reader = reader{body: t.body, rest: t.body.data, entry: t.entry, shard: t.shard}
	return t
}

// isStored reports whether a URL is stored, and counts as a use of it.
func isStored(s *Store, url string) bool {
	t := hit(s, url)
	if t != nil {
		t.Reset()
	}
	return t != nil
}

// wantNoLeaks empties the store, and checks that nothing stays charged.
func wantNoLeaks(t *testing.T, s *Store) {
	t.Helper()
	s.removeFunc(func(*entry) bool { return true })
	got := [...]int64{s.used.Load(), s.held.Load(), int64(s.Stats().Responses), int64(s.files.open), s.files.bytes}
	if got != [len(got)]int64{} {
		t.Errorf("an empty store has %v used bytes, held bytes, responses, files and file bytes", got)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestSlowClientsDoNotEmptyTheStore(t *testing.T) {
	const size = 1 << 20
	for _, length := range []int64{size, -1} {
		s := newTestStore()
		s.maxBytes.Store(8 * size)
		for i := range 100 {
			download(s, fmt.Sprint("small", i), 1000, 1000).Reset()
		}
		var stalled []*transaction
		for i := range 20 {
			stalled = append(stalled, download(s, fmt.Sprint("large", i), size, length))
		}
		before := s.Stats()
		download(s, "another", 1000, 1000).Reset()
		if s.reserve(7 * size) {
			t.Errorf("length %d: reserved memory that requests hold", length)
		}
		if after := s.Stats(); after.Evictions != 0 || after.Responses != before.Responses+1 {
			t.Errorf("length %d: got %+v after %+v, want one more response and no evictions", length, after, before)
		}
		for _, request := range stalled {
			request.Reset()
		}
		wantNoLeaks(t, s)
	}
}

func TestScanAdmitsLookups(t *testing.T) {
	sh := &newTestStore().shards[0]
	for i := range 100 * scanBatch {
		sh.announce(&Route{}, fmt.Append(nil, i), len(fmt.Sprint(i)))
	}
	done, admitted := make(chan struct{}), false
	lookup := sync.OnceFunc(func() {
		go func() { sh.get(nil, nil); close(done) }()
	})
	sh.removeFunc(func(*entry) bool {
		lookup()
		select {
		case <-done:
			admitted = true
		case <-time.After(time.Millisecond):
		}
		return false
	})
	if <-done; !admitted {
		t.Error("a lookup waited for the whole scan")
	}
}

func TestScanFindsResponsesStoredMeanwhile(t *testing.T) {
	s := newTestStore()
	var fetches []*transaction
	for i := range 100 * scanBatch {
		fetches = append(fetches, fetching(s, fmt.Sprint(i), nil))
	}
	var running sync.WaitGroup
	commit := sync.OnceFunc(func() {
		running.Go(func() {
			for _, f := range fetches {
				f.shard.commit(f.pending, nil, f.entryAt(f.key))
			}
		})
	})
	s.removeFunc(func(*entry) bool {
		commit()
		runtime.Gosched()
		return true
	})
	running.Wait()

	for i := range s.shards {
		if n := len(s.shards[i].entries); n != 0 {
			t.Errorf("%d responses in shard %d escaped the scan", n, i)
		}
	}
}
