package certificates

import (
	"iter"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// Index finds certificates by host name, in constant time. It is immutable. A nil Index is empty.
type Index struct {
	exact map[string][]*Certificate
	// below holds wildcard certificates, keyed by the name without "*.".
	below map[string][]*Certificate
	// scopes is keyed by host pattern, or "" for scopes without hosts.
	scopes map[string][]*scope
}

// NewIndex returns an index of the given certificates.
func NewIndex(certificates []*Certificate) *Index {
	x := &Index{exact: make(map[string][]*Certificate), below: make(map[string][]*Certificate)}
	x.scopes = make(map[string][]*scope)
	for _, c := range certificates {
		for _, s := range c.scopes {
			x.addScope(s)
		}
		if c.onlyScoped {
			continue
		}
		if c.local {
			for _, ip := range c.Leaf().IPAddresses {
				x.exact[ip.String()] = append(x.exact[ip.String()], c)
			}
		}
		for _, name := range c.names {
			if parent, isWildcard := strings.CutPrefix(name, "*."); isWildcard {
				x.below[parent] = append(x.below[parent], c)
			} else {
				x.exact[name] = append(x.exact[name], c)
			}
		}
	}
	for _, names := range []map[string][]*Certificate{x.exact, x.below} {
		for _, all := range names {
			slices.SortFunc(all, compare)
		}
	}
	return x
}

// compare orders certificates by preference, identically on every node.
func compare(a, b *Certificate) int { return model.CompareCertificates(a.pair.Leaf, b.pair.Leaf) }

// find yields the certificates for a lowercase host name, best first: exact matches, then wildcards. A
// wildcard matches one label (RFC 9525 section 6.3).
func (x *Index) find(host string) iter.Seq[*Certificate] {
	return func(yield func(*Certificate) bool) {
		if x == nil || host == "" {
			return
		}
		for _, c := range x.exact[host] {
			if !yield(c) {
				return
			}
		}
		if _, parent, ok := strings.Cut(host, "."); ok {
			for _, c := range x.below[parent] {
				if !yield(c) {
					return
				}
			}
		}
	}
}
