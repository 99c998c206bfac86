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

// accessCache has the policies and lists of addresses that routes use. Routes with equal settings share them, and so do generations: a list can have
// megabytes, and a policy knows the credentials that it has checked. The caches do not keep them alive.
type accessCache struct {
	policies map[string]weak.Pointer[auth.Policy] // by their encoded settings
	lists    map[string]weak.Pointer[ipset.Set]   // by the names of their files
}

func newAccessCache() accessCache {
	return accessCache{make(map[string]weak.Pointer[auth.Policy]), make(map[string]weak.Pointer[ipset.Set])}
}

// tidy removes the entries that no route uses any more.
func (c *accessCache) tidy() {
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

// cached returns the value of a key. It calls create if no route uses one.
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

// policy returns the auth option of a route.
func (c *compiler) policy(settings *resourcev1.Auth) (*auth.Policy, error) {
	key, err := proto.MarshalOptions{Deterministic: true}.Marshal(settings)
	if err != nil {
		return nil, err
	}
	return cached(c.accessCache.policies, string(key), func() (*auth.Policy, error) {
		return c.auth.New(proto.CloneOf(settings), c.file) // a copy, because the message of a route is used for the next one
	})
}

// file returns the content of a resource of kind file.
func (c *compiler) file(name string) ([]byte, error) {
	section := c.g.section(model.KindFile)
	at, ok := section.Find(name)
	if !ok {
		return nil, fmt.Errorf("the bundle has no file %q", name)
	}
	return section.At(at).Body, nil
}

// addressList returns the addresses in a resource of kind file.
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
