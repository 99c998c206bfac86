package ingress

import (
	"slices"

	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// clientAuthBudget keeps the rules for client certificates within the limits of a Gateway's config.
type clientAuthBudget struct {
	keys  map[string]bool
	bytes int
}

// add counts a rule, or returns why its Ingress must be refused. g may be nil.
func (b *clientAuthBudget) add(g *gatewayv1.Gateway, rule *nginx.ClientAuth) (refusal string) {
	const maxRules, maxBytes = 200, 16 << 20
	isHTTPS := func(l gatewayv1.Listener) bool { return l.Protocol == gatewayv1.HTTPSProtocolType }
	switch {
	case g != nil && g.Spec.TLS != nil && g.Spec.TLS.Frontend != nil:
		return "auth-tls-secret: the Gateway has its own rule for client certificates"
	case g != nil && !slices.ContainsFunc(g.Spec.Listeners, isHTTPS):
		return "auth-tls-secret: the Gateway has no HTTPS listener"
	case b.keys[rule.Key]:
	case len(b.keys) == maxRules || b.bytes+rule.Bytes > maxBytes:
		return "auth-tls-secret: the Gateway's limit of 200 different rules, or 16 MiB, is reached"
	default:
		b.keys[rule.Key] = true
		b.bytes += rule.Bytes
	}
	return ""
}

// clientAuth returns a Gateway's entries of ssl.client_auth. Hosts with equal rules share an entry, so that they
// can share a connection. A host without a rule gets an entry only to exempt it from a less specific one.
func (p *pass) clientAuth(gateway types.NamespacedName) (entries []translate.IngressClientAuth) {
	ruleOf := func(host string) *nginx.ClientAuth {
		if s := p.servers[serverKey{gateway, host}]; s != nil {
			return s.clientAuth
		}
		return nil
	}
	isCovered := func(host string) bool {
		for pattern := range model.HostPatterns(host) {
			if ruleOf(pattern) != nil {
				return true
			}
		}
		return ruleOf("") != nil
	}

	// Wildcards have an entry each, the longest first, because a config's wildcards match at any depth.
	var wildcards []translate.IngressClientAuth
	index := map[string]int{}
	for _, key := range p.keys {
		if key.gateway != gateway || key.host == "" || !isCovered(key.host) {
			continue
		}
		var entry translate.IngressClientAuth
		if rule := ruleOf(key.host); rule != nil {
			entry = rule.IngressClientAuth
		}
		entry.Hosts = []string{key.host}

		if i, ok := index[entry.Key]; key.host[0] == '*' {
			wildcards = append(wildcards, entry)
		} else if ok {
			entries[i].Hosts = append(entries[i].Hosts, key.host)
		} else {
			index[entry.Key] = len(entries)
			entries = append(entries, entry)
		}
	}

	slices.SortStableFunc(wildcards, func(a, b translate.IngressClientAuth) int { return len(b.Hosts[0]) - len(a.Hosts[0]) })
	if len(wildcards) > 0 {
		if i, ok := index[wildcards[0].Key]; ok { // exact hosts can be in any order
			last := len(entries) - 1
			entries[i], entries[last] = entries[last], entries[i]
		}
	}
	for _, entry := range wildcards {
		if last := len(entries) - 1; last >= 0 && entries[last].Key == entry.Key {
			entries[last].Hosts = append(entries[last].Hosts, entry.Hosts...)
		} else {
			entries = append(entries, entry)
		}
	}
	if rule := ruleOf(""); rule != nil {
		entries = append(entries, rule.IngressClientAuth)
	}
	return entries
}
