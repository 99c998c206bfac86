package auth

import (
	"maps"
	"sync"
	"weak"
)

// shared is a map of weak references, which lets policies share values without keeping them alive. The zero
// value is ready to use.
type shared[K comparable, V any] struct {
	mu     sync.Mutex // guards values
	values map[K]weak.Pointer[V]
}

// get returns the value for key. It calls create only if no policy still references a value for key.
func (s *shared[K, V]) get(key K, create func() (*V, error)) (*V, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.values[key].Value(); v != nil {
		return v, nil
	}
	v, err := create()
	if err != nil {
		return nil, err
	}
	if s.values == nil {
		s.values = map[K]weak.Pointer[V]{}
	}
	maps.DeleteFunc(s.values, func(_ K, p weak.Pointer[V]) bool { return p.Value() == nil })
	s.values[key] = weak.Make(v)
	return v, nil
}
