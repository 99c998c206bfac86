package http2

// Fields is a header or trailer section, in wire order. Its memory is reused after Reset.
type Fields struct {
	text  []byte
	spans []span
	// TooLarge is set if the section exceeded the decoder's limit and was truncated.
	TooLarge bool
}

// span locates a header in text. The name ends where the value starts.
type span struct{ name, value, end uint32 }

// newFields returns Fields with capacity for a typical section.
func newFields() *Fields { return &Fields{text: make([]byte, 0, 384), spans: make([]span, 0, 12)} }

// Reset removes all headers.
func (f *Fields) Reset() { f.text, f.spans, f.TooLarge = f.text[:0], f.spans[:0], false }

// Len returns the number of headers.
func (f *Fields) Len() int { return len(f.spans) }

// At returns header i. The slices are valid until Reset.
func (f *Fields) At(i int) (name, value []byte) {
	s := f.spans[i]
	return f.text[s.name:s.value], f.text[s.value:s.end]
}

// find returns the value of the first header with the given name.
func (f *Fields) find(name string) (value []byte, ok bool) {
	for _, s := range f.spans {
		if string(f.text[s.name:s.value]) == name {
			return f.text[s.value:s.end], true
		}
	}
	return nil, false
}

// size returns the header list size (RFC 9113 section 6.5.2).
func (f *Fields) size() int { return len(f.text) + fieldOverhead*len(f.spans) }

// fieldOverhead is the per-header size overhead (RFC 7541 section 4.1).
const fieldOverhead = 32
