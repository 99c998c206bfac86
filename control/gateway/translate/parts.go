package translate

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"unique"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// line is an item of a list in the config. Its text is keys followed by shared, which is separate
// so that it is not copied for each translation.
type line struct{ keys, shared string }

// part is a piece of a config that is parsed on its own. It is immutable, and translations share it.
type part struct {
	*model.Resources // without routes and pools
	// These are not maps, because each translation iterates over them.
	routes []named[*resourcev1.Route]
	pools  []named[*resourcev1.Pool]

	err   error
	line  *line             // nil for the head
	files map[string][]byte // those that the parser has read
	sum   [sha256.Size]byte // identifies the resources
}

type named[V any] struct {
	name  string
	value V
}

func namedValues[V any](m map[string]V) (list []named[V]) {
	for name, value := range m {
		list = append(list, named[V]{name, value})
	}
	return list
}

// partKey holds what a part depends on, apart from files.
type partKey struct {
	keys   string
	action unique.Handle[string] // of a route
	order  uint32                // of a regex route
}

// partCache keeps the parts of one translation for the next.
type partCache struct{ cache[partKey, part] }

// current returns a cached part, or nil if it is missing or one of its files has changed.
func (c *partCache) current(key partKey, files map[string][]byte) *part {
	p := c.get(key)
	if p == nil {
		return nil
	}
	for name, content := range p.files {
		if !bytes.Equal(content, files[name]) { // immediate for the same slice
			return nil
		}
	}
	return p
}

// add parses a config and caches the result.
func (c *partCache) add(key partKey, text string, files map[string][]byte) *part {
	p := &part{}
	digest := sha256.New()
	fmt.Fprintln(digest, key.order, text)
	resources, problems := parseWith(text, func(name string) ([]byte, bool) {
		if p.files == nil {
			p.files = map[string][]byte{}
		}
		content, ok := files[name]
		p.files[name] = content
		fmt.Fprintf(digest, "%x", sha256.Sum256(content))
		return content, ok
	})
	p.Resources, p.err = resources, firstError(problems, "")
	if p.err == nil {
		p.routes, p.pools = namedValues(p.Routes), namedValues(p.Pools)
		p.Routes, p.Pools = nil, nil
	}
	digest.Sum(p.sum[:0])
	c.put(key, p)
	return p
}

// head parses a config that has no HTTP routes.
func (c *partCache) head(text string, files map[string][]byte) *part {
	key := partKey{keys: text}
	if p := c.current(key, files); p != nil {
		return p
	}
	return c.add(key, text, files)
}

// route parses an HTTP route.
func (c *partCache) route(r *routeLine, order uint32, files map[string][]byte) *part {
	key := partKey{r.keys, r.action.keys, order}
	if p := c.current(key, files); p != nil {
		return p
	}

	listeners := make([]string, len(r.ports)) // a route depends only on their names
	for i, port := range r.ports {
		listeners[i] = fmt.Sprintf("{name: %s, port: %d}", port.http, port.number)
	}
	text := fmt.Sprintf("server: {port: %d, defaults: %s, listeners: [%s], reverse_proxy: [{%s%s}]}",
		mainPort, routeDefaults, strings.Join(listeners, ", "), r.keys, r.action.keys.Value())
	p := c.add(key, text, files)
	p.line = &line{r.keys, r.action.keys.Value()}
	if p.err == nil {
		for _, route := range p.routes {
			route.value.Order = order
		}
		p.Resources = &model.Resources{Files: p.Files, Texts: p.Texts, Secrets: p.Secrets}
	}
	return p
}

// regexOrders numbers the regex routes of each host. Package config numbers those of the whole
// config, so a new one would change all later ones.
type regexOrders map[address]uint32

// next returns the order of a route that follows the earlier ones, or 0 unless it is a regex route.
func (o regexOrders) next(r *routeLine, section int) (order uint32) {
	if !r.isRegex {
		return 0
	}
	const perSection = 1 << 20 // exceeds the number of routes
	order = uint32(section) * perSection
	for _, p := range r.ports {
		for _, host := range r.hosts {
			order = max(order, o[address{p, host}])
		}
	}

	order++
	for _, p := range r.ports {
		for _, host := range r.hosts {
			o[address{p, host}] = order
		}
	}
	return order
}

// certificateKey holds what the resource of a certificate depends on.
type certificateKey struct {
	*keyPair
	additional bool
	scopes     string
}

// certificatePart is the resource of a certificate. It is immutable.
type certificatePart struct {
	resource *resourcev1.Certificate
	lines    []*line
	sum      [sha256.Size]byte
}

// certificatePart returns the resource for the entries of one key pair, without parsing the key again.
func (s *snapshot) certificatePart(entries []*certificateEntry, additional bool) *certificatePart {
	key := certificateKey{keyPair: entries[0].keyPair, additional: additional}
	for _, e := range entries {
		key.scopes += e.listener + ":" + strings.Join(e.hosts, ",") + ";"
	}
	return memoize(s, key, func() *certificatePart {
		c := &resourcev1.Certificate{ChainPem: key.chain, KeyPem: key.key, Additional: additional}
		var lines []*line
		for _, e := range entries {
			lines = append(lines, e.line())
			c.Scopes = append(c.Scopes, &resourcev1.CertificateScope{
				Hosts: e.hosts, Listeners: []string{e.listener},
			})
		}
		text := fmt.Appendf(nil, "%s %s %s %s", key.certFile, key.scopes, key.chain, key.key)
		return &certificatePart{c, lines, sha256.Sum256(text)}
	})
}
