package http2

// Fields are encoded without a dynamic table, so that streams encode them at the same time and in any order. In a data center, the few hundred
// bytes cost less than a lock and the search for entries.

// noTable declares that the dynamic table is not used. A peer that allows less than the default size must be sent this before the next field
// (RFC 7541 section 4.2).
const noTable = 0x20

// staticNames has the index of each name of the static table, by name.
var staticNames = func() map[string]uint8 {
	names := map[string]uint8{}
	for i := len(staticTable) - 1; i >= 0; i-- {
		names[staticTable[i].name] = uint8(i + 1)
	}
	return names
}()

// AppendField appends an encoded field. The name must be in lower case.
func AppendField(to, name, value []byte) []byte {
	if i, ok := staticNames[string(name)]; ok {
		if int(i) <= lastPseudo { // pseudo-header fields have common values
			for j := int(i) - 1; j < len(staticTable) && staticTable[j].name == string(name); j++ {
				if staticTable[j].value == string(value) {
					return append(to, 0x80|uint8(j+1))
				}
			}
		}
		return appendText(appendInteger(to, 0, 4, uint64(i)), value)
	}
	return appendText(appendText(append(to, 0), name), value)
}

// lastPseudo is the index of the last pseudo-header field of the static table.
const lastPseudo = 14

func appendText(to, text []byte) []byte {
	return append(appendInteger(to, 0, 7, uint64(len(text))), text...)
}

// appendInteger appends an integer whose first bits are in the last bits of the first byte, after the others of high.
func appendInteger(to []byte, high byte, prefix int, n uint64) []byte {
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

// AppendStatus begins the header section of a response.
func AppendStatus(to []byte, status int) []byte {
	digits := [3]byte{byte('0' + status/100), byte('0' + status/10%10), byte('0' + status%10)}
	return AppendField(to, []byte(":status"), digits[:])
}
