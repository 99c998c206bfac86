package auth

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
)

const (
	// refreshAfter is the age at which a key set is refreshed in the background.
	refreshAfter = 5 * time.Minute
	// fetchPause is the minimum interval between fetches, so that tokens with bogus key IDs cannot flood the issuer.
	fetchPause = 30 * time.Second
	// firstFetchPause is the minimum interval between key set fetches until the first fetch succeeds.
	firstFetchPause = 2 * time.Second
	// maxStaleAge is how long stale keys remain in use while the issuer is unavailable.
	maxStaleAge = 24 * time.Hour
)

// keySource identifies a key set. Exactly one of the first three fields is set.
type keySource struct{ jwksURL, discoveryURL, file, ca string }

func (s keySource) isRemote() bool { return s.jwksURL != "" || s.discoveryURL != "" }

// keySet holds an issuer's keys. Remote keys are fetched on first use, so preparing a config sends no requests.
type keySet struct {
	source  keySource
	fetcher *fetcher
	client  *http.Client                // for all of the issuer's endpoints
	current atomic.Pointer[fetchedKeys] // nil before the first successful fetch

	mu        sync.Mutex    // guards the fields below
	lastFetch time.Time     // start of the latest fetch
	lastError error         // of the latest fetch
	pending   chan struct{} // closed when the running fetch ends; nil if idle
}

// fetchedKeys is an immutable snapshot of a key set.
type fetchedKeys struct {
	keys     []credentials.TokenKey
	text     []byte   // normalized JWKS
	metadata metadata // zero without discovery
	version  uint64   // increases when text or the issuer changes
	fetched  time.Time
}

func staticKeySet(keys []credentials.TokenKey) *keySet {
	s := &keySet{}
	s.current.Store(&fetchedKeys{keys: keys})
	return s
}

var errNoKeys = errors.New("cannot fetch the issuer's keys")

// get returns the keys. It waits for a fetch only if no usable keys are cached.
func (s *keySet) get(now time.Time) (*fetchedKeys, error) {
	keys := s.current.Load()
	switch {
	case !s.source.isRemote() || keys != nil && now.Sub(keys.fetched) < refreshAfter:
	case keys != nil && now.Sub(keys.fetched) < maxStaleAge:
		s.startFetch(now)
	default:
		if keys = s.refresh(now); keys == nil || now.Sub(keys.fetched) >= maxStaleAge {
			s.mu.Lock()
			defer s.mu.Unlock()
			return nil, fmt.Errorf("%w: %w", errNoKeys, cmp.Or(s.lastError, s.fetcher.ctx.Err()))
		}
	}
	return keys, nil
}

// refresh fetches a remote key set, unless the last fetch started too recently (see fetchPause), and returns the
// latest snapshot.
func (s *keySet) refresh(now time.Time) *fetchedKeys {
	if s.source.isRemote() {
		if pending := s.startFetch(now); pending != nil {
			<-pending
		}
	}
	return s.current.Load()
}

// startFetch starts a fetch unless one is running or started too recently. It returns a channel that is closed
// when the running fetch completes, or nil if no fetch is running.
func (s *keySet) startFetch(now time.Time) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	pause := fetchPause
	if s.current.Load() == nil {
		pause = firstFetchPause
	}
	if s.pending == nil && now.Sub(s.lastFetch) >= pause && s.fetcher.start(s.fetch) {
		s.lastFetch, s.pending = now, make(chan struct{})
	}
	return s.pending
}

func (s *keySet) fetch() {
	next, err := s.fetcher.fetch(s.client, s.source)
	if err != nil {
		s.fetcher.logger.Warn("cannot fetch JWT signing keys", "url", cmp.Or(s.source.jwksURL, s.source.discoveryURL),
			"error", err)
	} else {
		if old := s.current.Load(); old != nil {
			next.version = old.version
			if !bytes.Equal(old.text, next.text) || old.metadata.Issuer != next.metadata.Issuer {
				next.version++
			}
		}
		s.current.Store(next)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.pending)
	s.pending, s.lastError = nil, err
}
