package http2

import "github.com/pyserve/pyserve/node/wire/http1"

// Headers are encoded without a dynamic table, so streams can encode concurrently and in any order. Within a
// data center, a few hundred extra bytes cost less than a lock and a table lookup.

// noTable is a dynamic table size update to 0. It must start the next header section after the peer lowers the
// table size (RFC 7541 section 4.2).
const noTable = 0x20

// staticByLength lists the static table's positions by name length, which is faster to search than a map and needs no
// lower-case copy of the name.
var staticByLength = func() (positions [len("access-control-allow-origin") + 1][]uint8) {
	for i, field := range staticTable {
		positions[len(field.name)] = append(positions[len(field.name)], uint8(i))
	}
	return positions
}()

// AppendField appends an encoded header, with its name in lower case.
func AppendField(to, name, value []byte) []byte {
	if len(name) < len(staticByLength) {
		for _, i := range staticByLength[len(name)] {
			if http1.EqualFold(name, staticTable[i].name) {
				return appendStatic(to, int(i), value)
			}
		}
	}
	to = AppendString(append(to, 0), name)
	for i := len(to) - len(name); i < len(to); i++ {
		if 'A' <= to[i] && to[i] <= 'Z' {
			to[i] += 'a' - 'A'
		}
	}
	return AppendString(to, value)
}

// appendStatic appends a header whose name first occurs at position i of the static table.
func appendStatic(to []byte, i int, value []byte) []byte {
	for j := i; j < lastPseudo && staticTable[j].name == staticTable[i].name; j++ {
		if staticTable[j].value == string(value) { // pseudo-headers often match a static value
			return append(to, 0x80|uint8(j+1))
		}
	}
	return AppendString(AppendInteger(to, 0, 4, uint64(i+1)), value)
}

// lastPseudo is the index of the last pseudo-header in the static table.
const lastPseudo = 14

// AppendString appends a string literal without Huffman coding (RFC 7541 section 5.2).
func AppendString(to, text []byte) []byte {
	return append(AppendInteger(to, 0, 7, uint64(len(text))), text...)
}

// AppendInteger encodes n with a prefix of the given number of bits. high supplies the remaining bits of the
// first byte.
func AppendInteger(to []byte, high byte, prefix int, n uint64) []byte {
	most := uint64(1)<<prefix - 1
	if n < most {
		return append(to, high|byte(n))
	}
	to = append(to, high|byte(most))
	for n -= most; n >= 0x80; n >>= 7 {
		to = append(to, byte(n)|0x80)
	}
	return append(to, byte(n))
}

// AppendStatus appends the :status pseudo-header, which starts a response.
func AppendStatus(to []byte, status int) []byte {
	digits := [3]byte{byte('0' + status/100), byte('0' + status/10%10), byte('0' + status%10)}
	return AppendField(to, []byte(":status"), digits[:])
}
