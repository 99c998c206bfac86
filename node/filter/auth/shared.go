package auth

import (
	"sync"
	"weak"
)

// parsedFiles shares the parsed content of files among policies, without keeping it alive. The name of a file resource
// is the hash of its content. The zero value is ready to use.
type parsedFiles[V any] struct {
	mu     sync.Mutex // guards byName
	byName map[string]weak.Pointer[V]
}

// load returns the parsed file. It reads and parses the file only if no policy uses it yet.
func (p *parsedFiles[V]) load(name string, read func(string) ([]byte, error), parse func([]byte) (*V, error)) (*V, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if v := p.byName[name].Value(); v != nil {
		return v, nil
	}
	text, err := read(name)
	if err != nil {
		return nil, err
	}
	v, err := parse(text)
	if err != nil {
		return nil, err
	}
	if p.byName == nil {
		p.byName = map[string]weak.Pointer[V]{}
	}
	for other, w := range p.byName {
		if w.Value() == nil {
			delete(p.byName, other)
		}
	}
	p.byName[name] = weak.Make(v)
	return v, nil
}
