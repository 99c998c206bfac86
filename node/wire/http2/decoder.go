package http2

import "errors"

// errCompression is a connection error: the HPACK state is out of sync (RFC 9113 section 4.3).
var errCompression = errors.New("invalid HPACK header block")

// tableSize is the dynamic table size allowed to peers. It is the default, so it need not be announced.
const tableSize = 4096

// decoder decodes header sections (RFC 7541). It must see every section on a connection, in order.
type decoder struct {
	table dynamicTable
	// limit is the maximum header section size. Headers beyond the limit are decoded and dropped. As an
	// exception, the header whose name equals decoder.kept is retained if its value is at most maxKept bytes.
	limit int
	kept  string
}

// maxKept is the maximum length of the header value retained from an oversized header section.
const maxKept = 1 << 10

// shouldRetain reports whether to retain a header from an oversized section.
func (d *decoder) shouldRetain(into *Fields, name, value []byte) bool {
	if len(d.kept) == 0 || len(value) > maxKept || string(name) != d.kept {
		return false
	}
	_, there := into.find(d.kept)
	return !there
}

// decode decodes block and appends its headers to the given Fields.
func (d *decoder) decode(block []byte, into *Fields) error {
	for first := true; len(block) > 0; {
		b := block[0]
		if b&0xE0 == 0x20 {
			if !first {
				return errCompression
			}
			size, rest, ok := readInteger(block, 5)
			if !ok || size > tableSize {
				return errCompression
			}
			d.table.resize(int(size))
			block = rest
			continue
		}
		first = false
		var ok bool
		if block, ok = d.decodeField(block, into); !ok {
			return errCompression
		}
	}
	return nil
}

// decodeField decodes one header and returns the remaining input.
func (d *decoder) decodeField(block []byte, into *Fields) (rest []byte, ok bool) {
	begin, prefix, index := len(into.text), 4, block[0]&0xC0 == 0x40
	if index {
		prefix = 6
	}
	if block[0]&0x80 != 0 {
		prefix = 7
	}
	i, block, ok := readInteger(block, prefix)
	if !ok {
		return nil, false
	}
	if prefix == 7 {
		name, value, ok := d.table.field(i)
		if ok && (!into.TooLarge || d.shouldRetain(into, name, value)) { // one byte can expand to 4 KiB
			into.text = append(append(into.text, name...), value...)
			d.finish(into, begin, begin+len(name))
		}
		return block, ok
	}
	if i == 0 {
		into.text, block, ok = appendString(into.text, block)
	} else {
		var name []byte
		name, _, ok = d.table.field(i)
		into.text = append(into.text, name...)
	}
	if !ok {
		return nil, false
	}
	value := len(into.text)
	if into.text, block, ok = appendString(into.text, block); !ok {
		return nil, false
	}
	if index {
		d.table.add(into.text[begin:value], into.text[value:])
	}
	d.finish(into, begin, value)
	return block, true
}

// finish commits the header just appended, or discards it if the section is too large.
func (d *decoder) finish(into *Fields, name, value int) {
	into.TooLarge = into.TooLarge || into.size()+fieldOverhead > d.limit
	if into.TooLarge && !d.shouldRetain(into, into.text[name:value], into.text[value:]) {
		into.text = into.text[:name]
		return
	}
	into.spans = append(into.spans, span{uint32(name), uint32(value), uint32(len(into.text))})
}

// maxInteger bounds decoded integers. No valid length or index is larger.
const maxInteger = 1 << 24

// readInteger decodes an integer with a prefix of the given number of bits (RFC 7541 section 5.1).
func readInteger(block []byte, prefix int) (n uint64, rest []byte, ok bool) {
	most := uint64(1)<<prefix - 1
	if n = uint64(block[0]) & most; n < most {
		return n, block[1:], true
	}
	for i, b := range block[1:] {
		n += uint64(b&0x7F) << (7 * i)
		if n > maxInteger || i == 4 {
			return 0, nil, false
		}
		if b < 0x80 {
			return n, block[i+2:], true
		}
	}
	return 0, nil, false
}

// appendString decodes the string at the start of block and returns the remaining input (RFC 7541 section
// 5.2).
func appendString(to, block []byte) (text, rest []byte, ok bool) {
	if len(block) == 0 {
		return to, nil, false
	}
	coded := block[0]&0x80 != 0
	length, block, ok := readInteger(block, 7)
	if !ok || length > uint64(len(block)) {
		return to, nil, false
	}
	if !coded {
		return append(to, block[:length]...), block[length:], true
	}
	to, ok = appendHuffman(to, block[:length])
	return to, block[length:], ok
}
