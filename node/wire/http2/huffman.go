package http2

import "math/bits"

// huffmanLengths holds the code length in bits for each byte (RFC 7541 appendix B). The code is canonical:
// codes are assigned in order of length, then byte value.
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

// longestCode is the maximum code length. EOS, which must not appear in a string, has this length.
const longestCode = 30

// With codes left-aligned to longestCode bits, a code's length is the smallest n for which it is below
// huffmanLimits[n]. The n-bit code decodes to huffmanBytes[code-huffmanOffsets[n]].
var (
	huffmanBytes   [256]uint8
	huffmanLimits  [longestCode + 1]uint32
	huffmanOffsets [longestCode + 1]uint32
	// huffmanShort decodes codes of up to 8 bits, indexed by the next 8 bits. Length 0 means that the code is
	// longer.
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

// appendHuffman decodes a Huffman-coded string. It returns false if the string is invalid (RFC 7541 section
// 5.2).
func appendHuffman(to, coded []byte) ([]byte, bool) {
	var window uint64 // upcoming bits, left-aligned
	have := 0
	for {
		for have <= 56 && len(coded) > 0 {
			window |= uint64(coded[0]) << (56 - have)
			coded, have = coded[1:], have+8
		}
		if have < 8 { // the tail is handled below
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
				return to, false // EOS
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
	// The rest must be padding: a prefix of EOS, which is all ones.
	return to, bits.LeadingZeros64(^window) >= have
}
