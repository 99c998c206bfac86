package http2

// Headers are encoded without a dynamic table, so streams can encode concurrently and in any order. Within a
// data center, a few hundred extra bytes cost less than a lock and a table lookup.

// noTable is a dynamic table size update to 0. It must start the next header section after the peer lowers the
// table size (RFC 7541 section 4.2).
const noTable = 0x20

// staticNames maps each name in the static table to its first index.
var staticNames = func() map[string]uint8 {
	names := map[string]uint8{}
	for i := len(staticTable) - 1; i >= 0; i-- {
		names[staticTable[i].name] = uint8(i + 1)
	}
	return names
}()

// AppendField appends an encoded header. The name must be lower case.
func AppendField(to, name, value []byte) []byte {
	if i, ok := staticNames[string(name)]; ok {
		if int(i) <= lastPseudo { // pseudo-headers often match a static value
			for j := int(i) - 1; j < len(staticTable) && staticTable[j].name == string(name); j++ {
				if staticTable[j].value == string(value) {
					return append(to, 0x80|uint8(j+1))
				}
			}
		}
		return AppendString(AppendInteger(to, 0, 4, uint64(i)), value)
	}
	return AppendString(AppendString(append(to, 0), name), value)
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
