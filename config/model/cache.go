package model

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// DefaultCacheBytes is the default of server.cache.max_bytes.
const DefaultCacheBytes = 256 << 20

// MaxCacheObjectBytes is the upper bound of cache.max_object_bytes.
const MaxCacheObjectBytes = 1 << 30

// CacheBytesOf returns the size of a node's cache, given the main listener.
func CacheBytesOf(l *resourcev1.Listener) uint64 {
	return cmp.Or(l.GetCache().GetMaxBytes(), DefaultCacheBytes)
}

// ParsePurgeURL parses the URL or URL prefix of a purge request. The host is empty if text is a path.
func ParsePurgeURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil:
		return nil, errors.Unwrap(err)
	case (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != "",
		u.Scheme == "" && u.Host == "" && strings.HasPrefix(text, "/"):
		return u, nil
	}
	return nil, errors.New("must start with http://, https:// or /")
}

// PurgeCovers reports whether a purge applies to the named route.
func PurgeCovers(p *fleetv1.Purge, route string) bool {
	return strings.HasPrefix(route, p.GetRoutePrefix()) && (len(p.GetRoutes()) == 0 || slices.Contains(p.GetRoutes(), route))
}
