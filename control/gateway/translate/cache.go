package translate

import "maps"

// cache keeps the values that one translation has used for the next. The zero value is empty.
type cache[K comparable, V any] struct{ entries map[K]*cached[V] }

type cached[V any] struct {
	value *V
	used  bool // since the last sweep
}

// get returns a value, or nil.
func (c *cache[K, V]) get(key K) *V {
	e := c.entries[key]
	if e == nil {
		return nil
	}
	e.used = true
	return e.value
}

func (c *cache[K, V]) put(key K, value *V) {
	if c.entries == nil {
		c.entries = map[K]*cached[V]{}
	}
	c.entries[key] = &cached[V]{value, true}
}

// sweep removes the values that have not been used since the last call.
func (c *cache[K, V]) sweep() {
	maps.DeleteFunc(c.entries, func(_ K, e *cached[V]) bool {
		unused := !e.used
		e.used = false
		return unused
	})
}
