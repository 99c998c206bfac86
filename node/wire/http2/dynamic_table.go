package http2

// dynamicTable is the HPACK dynamic table (RFC 7541 section 2.3.2). The zero value is an empty table with
// capacity tableSize.
type dynamicTable struct {
	text    []byte
	entries []span // oldest first
	size    int
	less    int // tableSize minus the current capacity
}

// field returns entry i of the static or dynamic table. The result is valid until the table changes.
func (t *dynamicTable) field(i uint64) (name, value []byte, ok bool) {
	switch {
	case i == 0:
		return nil, nil, false
	case i <= uint64(len(staticTable)):
		f := &staticFields[i-1]
		return f.name, f.value, true
	}
	i -= uint64(len(staticTable))
	if i > uint64(len(t.entries)) {
		return nil, nil, false
	}
	e := t.entries[uint64(len(t.entries))-i]
	return t.text[e.name:e.value], t.text[e.value:e.end], true
}

// staticFields is staticTable as bytes.
var staticFields = func() (fields [len(staticTable)]struct{ name, value []byte }) {
	for i, f := range staticTable {
		fields[i].name, fields[i].value = []byte(f.name), []byte(f.value)
	}
	return fields
}()

// add inserts an entry. An entry larger than the table empties it (RFC 7541 section 4.4).
func (t *dynamicTable) add(name, value []byte) {
	size := len(name) + len(value) + fieldOverhead
	t.evict(tableSize - t.less - size)
	if size > tableSize-t.less {
		return
	}
	if len(t.text)+len(name)+len(value) > 2*tableSize {
		t.compact()
	}
	begin := uint32(len(t.text))
	t.text = append(append(t.text, name...), value...)
	t.entries = append(t.entries, span{begin, begin + uint32(len(name)), uint32(len(t.text))})
	t.size += size
}

// resize sets the capacity, which must not exceed tableSize.
func (t *dynamicTable) resize(size int) {
	t.less = tableSize - size
	t.evict(size)
}

// evict removes the oldest entries until the size is at most limit.
func (t *dynamicTable) evict(limit int) {
	n := 0
	for ; n < len(t.entries) && t.size > limit; n++ {
		e := t.entries[n]
		t.size -= int(e.end-e.name) + fieldOverhead
	}
	if n > 0 {
		t.entries = t.entries[:copy(t.entries, t.entries[n:])]
	}
}

// compact moves the live entries to the start of text.
func (t *dynamicTable) compact() {
	if len(t.entries) == 0 {
		t.text = t.text[:0]
		return
	}
	shift := t.entries[0].name
	t.text = t.text[:copy(t.text, t.text[shift:])]
	for i := range t.entries {
		e := &t.entries[i]
		e.name, e.value, e.end = e.name-shift, e.value-shift, e.end-shift
	}
}
