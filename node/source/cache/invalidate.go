package cache

import (
	"net/http"
	"net/url"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// Invalidate removes the responses that a request may have changed, given the backend's response r (RFC 9111 section
// 4.4). The engine calls it for every route, because reads and writes of one URL can match different routes.
func (s *Store) Invalidate(c *filter.Context, r *filter.Response) {
	switch c.Request.Method {
	case http1.GET, http1.HEAD, http1.OPTIONS, http1.TRACE:
		return
	}
	if r.Status >= http.StatusBadRequest || c.Call || len(*s.queryKeys.Load()) == 0 {
		return
	}
	host := publicHost(c)
	query, hasQuery := c.Request.Query()
	s.invalidate(host, c.Target.Path, query, hasQuery)
	for name, value := range r.Header.All {
		if !oneOf(name, "location", "content-location") {
			continue
		}
		base, err := url.ParseRequestURI(string(c.Target.Path))
		if err == nil {
			base, err = base.Parse(string(value))
		}
		if err != nil {
			continue
		}
		if u, ok := parseTarget(base.String()); ok && (u.host == "" || u.host == string(host)) {
			s.invalidate(host, []byte(u.path), []byte(u.query), u.hasQuery)
		}
	}
}

// invalidate removes the entries of a URL from all routes, whichever query parameters their keys include.
func (s *Store) invalidate(host, path, query []byte, hasQuery bool) {
	var space [256]byte
	for _, route := range *s.queryKeys.Load() {
		key := route.appendURL(space[:0], host, path, query, hasQuery)
		s.shardOf(key).invalidate(key)
	}
}

// invalidate removes the stored and pending entries of a URL.
func (sh *shard) invalidate(url []byte) {
	sh.mu.RLock() // most writes have nothing to invalidate, and must not block hits
	found := sh.urls[string(url)] != nil
	sh.mu.RUnlock()
	if !found {
		return
	}

	sh.mu.Lock()
	defer sh.unlock()
	for e := sh.urls[string(url)]; e != nil; e = sh.urls[string(url)] {
		sh.remove(e)
	}
}
