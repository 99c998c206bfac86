package cache

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/route"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// maxPendingPurges is the maximum number of tag purges that can occur during a fetch. Beyond that, the fetched
// response is not stored.
const maxPendingPurges = 64

// purge is a compiled fleetv1.Purge.
type purge struct {
	scope    *fleetv1.Purge
	all      bool
	urls     map[string][]target // by path
	prefixes []target
	tags     map[string]bool
}

// target is a normalized URL. An empty host matches every host.
type target struct {
	host, path, query string
	hasQuery          bool
}

// Purge removes the selected responses, and prevents fetches in progress from storing them. It returns the number of
// stored responses that each purge removed.
func (s *Store) Purge(purges ...*fleetv1.Purge) (removed []uint64) {
	var all []*purge
	for _, m := range purges {
		all = append(all, compilePurge(m))
	}
	removed = make([]uint64, len(purges))
	s.removeFunc(func(e *entry) bool {
		i := slices.IndexFunc(all, func(p *purge) bool { return p.selects(e) })
		if i >= 0 && !e.pending && e.body != nil { // markers have no body
			removed[i]++
		}
		return i >= 0
	})
	return removed
}

func compilePurge(m *fleetv1.Purge) *purge {
	p := &purge{
		scope: m, all: len(m.GetUrls())+len(m.GetPrefixes())+len(m.GetTags()) == 0,
		urls: map[string][]target{}, tags: map[string]bool{},
	}
	for _, text := range m.GetUrls() {
		if t, ok := parseTarget(text); ok {
			p.urls[t.path] = append(p.urls[t.path], t)
		}
	}
	for _, text := range m.GetPrefixes() {
		if t, ok := parseTarget(text); ok {
			p.prefixes = append(p.prefixes, t)
		}
	}
	for _, tag := range m.GetTags() {
		p.tags[tag] = true
	}
	return p
}

// parseTarget parses a purge URL. It returns false if the URL cannot match any request.
func parseTarget(text string) (target, bool) {
	u, err := model.ParsePurgeURL(text)
	if err != nil {
		return target{}, false
	}
	path, err := route.NormalizePath(nil, []byte(u.EscapedPath()))
	host := route.CanonicalHost(nil, []byte(u.Host))
	return target{string(host), string(path), u.RawQuery, u.ForceQuery}, err == nil
}

// selects reports whether e must be removed. The tags of a pending entry are not known yet, so a tag purge is
// recorded in the entry instead. The caller holds shard.mu.
func (p *purge) selects(e *entry) bool {
	switch {
	case !model.PurgeCovers(p.scope, e.route.name):
		return false
	case p.all || p.matchesURL(e) || p.matchesTags(e.tags):
		return true
	case e.pending && len(p.tags) > 0:
		e.purges = append(e.purges, p)
	}
	return len(e.purges) > maxPendingPurges
}

func (p *purge) matchesURL(e *entry) bool {
	if len(p.urls)+len(p.prefixes) == 0 {
		return false
	}
	publicHost, rest, _ := strings.Cut(e.url, "\x00")
	routedHost, _, _ := strings.Cut(e.key[len(e.url)+1:], "\x00")
	path, _, _ := strings.Cut(rest, "?")
	query := rest[len(path):]
	onHost := func(t target) bool { return t.host == "" || t.host == publicHost || t.host == routedHost }
	keyed := func(t target) string {
		return decodeQuery(string(e.route.appendQuery(nil, []byte(t.query), t.hasQuery)))
	}
	return slices.ContainsFunc(p.urls[path], func(t target) bool { return onHost(t) && keyed(t) == decodeQuery(query) }) ||
		slices.ContainsFunc(p.prefixes, func(t target) bool {
			if t.hasQuery {
				return onHost(t) && path == t.path && strings.HasPrefix(decodeQuery(query), keyed(t))
			}
			return onHost(t) && strings.HasPrefix(path, t.path)
		})
}

var queryEscape = regexp.MustCompile(`%[0-9A-Fa-f]{2}|\+`)

// decodeQuery decodes the valid escapes in a query, because clients differ in what they encode and in the case of hex
// digits.
func decodeQuery(query string) string {
	return queryEscape.ReplaceAllStringFunc(query, func(escape string) string {
		text, _ := url.QueryUnescape(escape) // validated by the regex
		return text
	})
}

func (p *purge) matchesTags(tags string) bool {
	if len(p.tags) == 0 {
		return false
	}
	for tag := range strings.SplitSeq(tags, " ") {
		if p.tags[tag] {
			return true
		}
	}
	return false
}
