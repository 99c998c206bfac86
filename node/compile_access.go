package node

import (
	"fmt"
	"weak"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter/auth"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// accessCache shares auth policies and address lists between routes and generations: a list can be megabytes,
// and a policy caches verified credentials. Entries are held weakly.
type accessCache struct {
	policies map[string]weak.Pointer[auth.Policy] // by encoded settings
	lists    map[string]weak.Pointer[ipset.Set]   // by file name
}

func newAccessCache() accessCache {
	return accessCache{make(map[string]weak.Pointer[auth.Policy]), make(map[string]weak.Pointer[ipset.Set])}
}

// prune removes the cache entries that no route uses.
func (c *accessCache) prune() {
	removeUnused(c.policies)
	removeUnused(c.lists)
}

func removeUnused[V any](cache map[string]weak.Pointer[V]) {
	for key, p := range cache {
		if p.Value() == nil {
			delete(cache, key)
		}
	}
}

// cached returns the value for key, calling create on a miss.
func cached[V any](cache map[string]weak.Pointer[V], key string, create func() (*V, error)) (*V, error) {
	if v := cache[key].Value(); v != nil {
		return v, nil
	}
	v, err := create()
	if err == nil {
		cache[key] = weak.Make(v)
	}
	return v, err
}

// policy returns the compiled policy for a route's auth settings.
func (c *compiler) policy(settings *resourcev1.Auth) (*auth.Policy, error) {
	key, err := proto.MarshalOptions{Deterministic: true}.Marshal(settings)
	if err != nil {
		return nil, err
	}
	return cached(c.accessCache.policies, string(key), func() (*auth.Policy, error) {
		return c.auth.New(proto.CloneOf(settings), c.file) // cloned because the route message is reused
	})
}

// file returns the contents of a file resource.
func (c *compiler) file(name string) ([]byte, error) {
	section := c.g.section(model.KindFile)
	at, ok := section.Find(name)
	if !ok {
		return nil, fmt.Errorf("bundle has no file %q", name)
	}
	return section.At(at).Body, nil
}

// addressList returns the addresses in a file resource.
func (c *compiler) addressList(name string) (*ipset.Set, error) {
	return cached(c.accessCache.lists, name, func() (*ipset.Set, error) {
		text, err := c.file(name)
		if err != nil {
			return nil, err
		}
		set, problems := ipset.Parse(text)
		if problems != nil {
			return nil, problems[0]
		}
		return set, nil
	})
}
