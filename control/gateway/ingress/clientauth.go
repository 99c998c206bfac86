package ingress

import (
	"cmp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// entryKey identifies an entry of ssl.client_auth. Hosts with equal rules share one, so that they can
// share a connection. A wildcard there matches at any depth, so it must follow the longer ones.
type entryKey struct {
	rule  string
	depth int // the number of labels of a wildcard, or exactDepth
}

const exactDepth = 1 << 10

func entryKeyOf(rule, host string) entryKey {
	if host[0] == '*' {
		return entryKey{rule, strings.Count(host, ".")}
	}
	return entryKey{rule, exactDepth}
}

// clientAuthBudget keeps the rules for client certificates within the limits of a Gateway's config.
type clientAuthBudget struct {
	keys  map[entryKey]bool
	bytes int
}

// add counts the rule of an Ingress, or returns why that must be refused. g may be nil.
func (b *clientAuthBudget) add(g *gatewayv1.Gateway, c *conversion) (refusal string) {
	const maxEntries, maxBytes = 200, 16 << 20
	isHTTPS := func(l gatewayv1.Listener) bool { return l.Protocol == gatewayv1.HTTPSProtocolType }
	if g != nil && g.Spec.TLS != nil && g.Spec.TLS.Frontend != nil {
		return "auth-tls-secret: the Gateway has its own rule for client certificates"
	}
	if g != nil && !slices.ContainsFunc(g.Spec.Listeners, isHTTPS) {
		return "auth-tls-secret: the Gateway has no HTTPS listener"
	}

	rule := c.annotations.ClientAuth
	for _, host := range slices.Concat(c.hosts, c.annotations.Aliases) {
		key := entryKeyOf(rule.Key, host)
		if b.keys[key] {
			continue
		}
		if len(b.keys) == maxEntries || b.bytes+rule.Bytes > maxBytes {
			return "auth-tls-secret: the Gateway's limit of 200 different rules, or 16 MiB, is reached"
		}
		b.keys[key] = true
		b.bytes += rule.Bytes
	}
	return ""
}

// clientAuth returns a Gateway's entries of ssl.client_auth. A host without a rule gets an entry only to
// exempt it from a wildcard's rule.
func (p *pass) clientAuth(gateway types.NamespacedName) (entries []translate.IngressClientAuth) {
	ruleOf := func(host string) (none translate.IngressClientAuth) {
		if s := p.servers[serverKey{gateway, host}]; s != nil && s.clientAuth != nil {
			return s.clientAuth.IngressClientAuth
		}
		return none
	}
	isCovered := func(host string) bool {
		for pattern := range model.HostPatterns(host) {
			if ruleOf(pattern).Key != "" {
				return true
			}
		}
		return false
	}

	index := map[entryKey]int{}
	for _, server := range p.keys {
		if server.gateway != gateway || server.host == "" || !isCovered(server.host) {
			continue
		}
		key := entryKeyOf(ruleOf(server.host).Key, server.host)
		if _, ok := index[key]; !ok {
			index[key] = len(entries)
			entries = append(entries, ruleOf(server.host))
		}
		entries[index[key]].Hosts = append(entries[index[key]].Hosts, server.host)
	}

	slices.SortStableFunc(entries, func(a, b translate.IngressClientAuth) int {
		return cmp.Compare(entryKeyOf("", b.Hosts[0]).depth, entryKeyOf("", a.Hosts[0]).depth)
	})
	return joinFirstWildcard(entries)
}

// joinFirstWildcard adds the exact hosts with the same rule to the first entry of wildcards.
func joinFirstWildcard(entries []translate.IngressClientAuth) []translate.IngressClientAuth {
	first := slices.IndexFunc(entries, func(e translate.IngressClientAuth) bool {
		return e.Hosts[0][0] == '*'
	})
	for i := range max(0, first) {
		if entries[i].Key == entries[first].Key {
			entries[first].Hosts = append(entries[first].Hosts, entries[i].Hosts...)
			return slices.Delete(entries, i, i+1)
		}
	}
	return entries
}
