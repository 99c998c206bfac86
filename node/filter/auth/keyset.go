package auth

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/config/credentials"
)

const (
	// refreshAfter is the age at which a key set is fetched again, while requests use the old one.
	refreshAfter = 5 * time.Minute
	// fetchPause is the minimum time between two attempts. Tokens with invented key ids cause no more requests to the issuer.
	fetchPause = 30 * time.Second
	// firstFetchPause replaces fetchPause until there are keys.
	firstFetchPause = 2 * time.Second
	// keepFor is how long keys are used while the issuer does not respond.
	keepFor      = 24 * time.Hour
	fetchTimeout = 10 * time.Second
	maxKeySet    = 1 << 20 // bytes
)

// fetcher fetches key sets in the background.
type fetcher struct {
	client *http.Client
	logger *slog.Logger
	ctx    context.Context
	cancel context.CancelFunc

	mu      sync.Mutex // guards running against close
	running sync.WaitGroup
}

// newFetcher returns a fetcher. It uses the proxy of the environment, because issuers are often on the internet.
func newFetcher(logger *slog.Logger) *fetcher {
	f := &fetcher{logger: logger, client: &http.Client{Transport: http.DefaultTransport.(*http.Transport).Clone(), CheckRedirect: stayEncrypted}}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

func stayEncrypted(next *http.Request, before []*http.Request) error {
	if len(before) > 5 || before[0].URL.Scheme == "https" && next.URL.Scheme != "https" {
		return errors.New("too many redirects, or one without TLS")
	}
	return nil
}

func (f *fetcher) close() {
	f.mu.Lock()
	f.cancel()
	f.mu.Unlock()
	f.running.Wait()
	f.client.CloseIdleConnections()
}

// start runs work in a goroutine. It reports false after close.
func (f *fetcher) start(work func()) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil {
		return false
	}
	f.running.Go(work)
	return true
}

// fetch returns the keys at a URL, and their normalized text.
func (f *fetcher) fetch(url string) ([]credentials.TokenKey, []byte, error) {
	ctx, cancel := context.WithTimeout(f.ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, nil, err
	}
	request.Header.Set("Accept", "application/jwk-set+json, application/json")
	response, err := f.client.Do(request)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, nil, fmt.Errorf("the response has status %d", response.StatusCode)
	}
	text, err := io.ReadAll(io.LimitReader(response.Body, maxKeySet))
	if err != nil {
		return nil, nil, err
	}
	return credentials.ParseTokenKeys(text, true)
}

// keySet has the keys of an issuer. Each node fetches them for itself: they are a few kilobytes every five minutes, which issuers serve to all their
// clients, and so no node depends on another one to check a token.
type keySet struct {
	url     string // empty: the keys never change
	fetcher *fetcher
	current atomic.Pointer[fetchedKeys] // nil: none were fetched yet

	mu      sync.Mutex
	tried   time.Time     // when the last attempt began
	pending chan struct{} // closed at the end of the attempt in progress; nil: there is none
}

// fetchedKeys are the keys at one time, with the tokens that they have verified.
type fetchedKeys struct {
	keys    []credentials.TokenKey
	text    []byte
	fetched time.Time
	valid   *cache[validToken]
}

func fixedKeySet(keys []credentials.TokenKey) *keySet {
	s := &keySet{}
	s.current.Store(&fetchedKeys{keys: keys, valid: newCache[validToken]()})
	return s
}

// keySet returns the keys at a URL. The first request that needs them waits until they are fetched: a config that is only prepared sends nothing.
func (f *fetcher) keySet(url string) *keySet { return &keySet{url: url, fetcher: f} }

// get returns the keys. It waits if there are none that can be used.
func (s *keySet) get(now time.Time) (*fetchedKeys, error) {
	keys := s.current.Load()
	switch {
	case s.url == "" || keys != nil && now.Sub(keys.fetched) < refreshAfter:
	case keys != nil && now.Sub(keys.fetched) < keepFor:
		s.fetch(now)
	default:
		if pending := s.fetch(now); pending != nil {
			<-pending
		}
		if keys = s.current.Load(); keys == nil || now.Sub(keys.fetched) >= keepFor {
			return nil, errors.New("the keys of the issuer could not be fetched")
		}
	}
	return keys, nil
}

// renew returns newer keys than those given, or the same if they cannot be fetched or were fetched just now.
func (s *keySet) renew(keys *fetchedKeys, now time.Time) *fetchedKeys {
	if s.url == "" {
		return keys
	}
	if pending := s.fetch(now); pending != nil {
		<-pending
	}
	return s.current.Load()
}

// fetch starts an attempt, unless the last one was less than fetchPause ago. It returns the attempt in progress, or nil.
func (s *keySet) fetch(now time.Time) (pending <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil {
		return s.pending
	}
	pause := fetchPause
	if s.current.Load() == nil {
		pause = firstFetchPause
	}
	if !s.tried.IsZero() && now.Sub(s.tried) < pause {
		return nil
	}
	done := make(chan struct{})
	if !s.fetcher.start(func() { s.attempt(done) }) {
		return nil
	}
	s.tried, s.pending = now, done
	return done
}

func (s *keySet) attempt(done chan struct{}) {
	keys, text, err := s.fetcher.fetch(s.url)
	if err != nil {
		s.fetcher.logger.Warn("cannot fetch the keys of an issuer; tokens are checked with the last ones", "url", s.url, "error", err)
	} else {
		next := &fetchedKeys{keys: keys, text: text, fetched: time.Now()}
		if before := s.current.Load(); before != nil && bytes.Equal(before.text, text) {
			next.valid = before.valid
		} else {
			next.valid = newCache[validToken]()
		}
		s.current.Store(next)
	}
	s.mu.Lock()
	s.pending = nil
	s.mu.Unlock()
	close(done)
}
