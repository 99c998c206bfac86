package http2

// Fields are the fields of a header or trailer section, in the order in which they were sent. Their memory is reused after Reset.
type Fields struct {
	text  []byte
	spans []span
	// TooLarge is set if the section exceeds the limit of its decoder. The fields beyond it are missing.
	TooLarge bool
}

// span is a field's place in the text: its name ends at value.
type span struct{ name, value, end uint32 }

// newFields returns fields with memory for a usual section.
func newFields() *Fields { return &Fields{text: make([]byte, 0, 384), spans: make([]span, 0, 12)} }

// Reset removes all fields.
func (f *Fields) Reset() { f.text, f.spans, f.TooLarge = f.text[:0], f.spans[:0], false }

// Len returns the number of fields.
func (f *Fields) Len() int { return len(f.spans) }

// At returns a field. It is valid until Reset.
func (f *Fields) At(i int) (name, value []byte) {
	s := f.spans[i]
	return f.text[s.name:s.value], f.text[s.value:s.end]
}

// find returns the value of the first field with this name.
func (f *Fields) find(name string) (value []byte, ok bool) {
	for _, s := range f.spans {
		if string(f.text[s.name:s.value]) == name {
			return f.text[s.value:s.end], true
		}
	}
	return nil, false
}

// size returns the size of the section as SETTINGS_MAX_HEADER_LIST_SIZE counts it (RFC 9113 section 6.5.2).
func (f *Fields) size() int { return len(f.text) + fieldOverhead*len(f.spans) }

// fieldOverhead is what each field counts in addition to its text (RFC 7541 section 4.1).
const fieldOverhead = 32
