package http2

import "math/bits"

// huffmanLengths has the length in bits of the code of each byte (RFC 7541 appendix B). The codes follow from it: they are assigned in the order of
// length, then byte.
var huffmanLengths = [256]uint8{
	13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
	6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
	13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
	15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
	20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
	22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
	26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
	20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
}

// longestCode is the length of the longest codes, among them that of the end of a string, which must not occur in one.
const longestCode = 30

// A code with length n is below huffmanLimits[n] if the codes are compared as numbers of longestCode bits, and the shorter ones are not. Its byte is
// huffmanBytes[code - huffmanOffsets[n]], with the code as a number of n bits.
var (
	huffmanBytes   [256]uint8
	huffmanLimits  [longestCode + 1]uint32
	huffmanOffsets [longestCode + 1]uint32
	// huffmanShort has the byte and length of all codes of up to 8 bits, by the first 8 bits; length 0: the code is longer.
	huffmanShort [256]struct{ char, length uint8 }
)

func init() {
	code, n := uint32(0), uint32(0)
	for length := 1; length <= longestCode; length++ {
		code <<= 1
		huffmanOffsets[length] = code - n
		for char, l := range huffmanLengths {
			if int(l) != length {
				continue
			}
			huffmanBytes[n] = uint8(char)
			if length <= 8 {
				for i := range 1 << (8 - length) {
					huffmanShort[int(code)<<(8-length)|i] = struct{ char, length uint8 }{uint8(char), l}
				}
			}
			code++
			n++
		}
		huffmanLimits[length] = code << (longestCode - length)
	}
}

// appendHuffman appends the text of a Huffman-coded string. It returns false if the string is invalid (RFC 7541 section 5.2).
func appendHuffman(to, coded []byte) ([]byte, bool) {
	var window uint64 // the next bits, from the top
	have := 0
	for {
		for have <= 56 && len(coded) > 0 {
			window |= uint64(coded[0]) << (56 - have)
			coded, have = coded[1:], have+8
		}
		if have < 8 { // no code and its padding fit in fewer bits than 5
			break
		}
		short := huffmanShort[window>>56]
		length := int(short.length)
		if length == 0 {
			next := uint32(window >> (64 - longestCode))
			for length = 9; length <= longestCode && next >= huffmanLimits[length]; length++ {
			}
			if length > have {
				return to, false // incomplete, or padding of more than 7 bits
			}
			if length > longestCode {
				return to, false // the end of a string
			}
			short.char = huffmanBytes[uint32(window>>(64-length))-huffmanOffsets[length]]
		}
		to = append(to, short.char)
		window, have = window<<length, have-length
	}
	for have > 0 {
		short := huffmanShort[window>>56]
		if short.length == 0 || int(short.length) > have {
			break
		}
		to = append(to, short.char)
		window, have = window<<short.length, have-int(short.length)
	}
	// The rest is padding: the first bits of the end of a string, which are ones.
	return to, bits.LeadingZeros64(^window) >= have
}
