package route

import "bytes"

// parameter returns the first value of a query parameter, not decoded, and whether there is one. Parameters are separated by "&", and one
// without "=" has an empty value (https://url.spec.whatwg.org/#urlencoded-parsing).
func parameter(query []byte, name string) (value []byte, there bool) {
	for len(query) > 0 {
		var pair []byte
		pair, query, _ = bytes.Cut(query, []byte("&"))
		key, value, _ := bytes.Cut(pair, []byte("="))
		if decodesTo(key, name) {
			return value, len(pair) > 0
		}
	}
	return nil, false
}

// decodedAt returns the character at i, decoded, and its length in text. "+" is a space. A "%" without two hexadecimal digits after it
// stands for itself.
func decodedAt(text []byte, i int) (c byte, length int) {
	switch {
	case text[i] == '+':
		return ' ', 1
	case text[i] == '%' && i+2 < len(text) && isHex(text[i+1]) && isHex(text[i+2]):
		return unhex(text[i+1])<<4 | unhex(text[i+2]), 3
	}
	return text[i], 1
}

// decodesTo reports whether text, decoded, equals plain.
func decodesTo(text []byte, plain string) bool {
	i := 0
	for k := range len(plain) {
		if i == len(text) {
			return false
		}
		c, length := decodedAt(text, i)
		if c != plain[k] {
			return false
		}
		i += length
	}
	return i == len(text)
}

// decoded returns text itself if it has no encodings, and otherwise allocates.
func decoded(text []byte) []byte {
	if !bytes.ContainsAny(text, "+%") {
		return text
	}
	out := make([]byte, 0, len(text))
	for i := 0; i < len(text); {
		c, length := decodedAt(text, i)
		out = append(out, c)
		i += length
	}
	return out
}

// Parameter returns the first value of a query parameter, decoded, and whether there is one.
func Parameter(query []byte, name string) (value []byte, there bool) {
	value, there = parameter(query, name)
	return decoded(value), there
}

// HideParameter returns a URL or a request target with "***" in place of all values of a query parameter. It returns the text itself if there are none.
func HideParameter(target []byte, name string) []byte {
	path, query, _ := bytes.Cut(target, []byte("?"))
	if _, there := parameter(query, name); !there {
		return target
	}
	out, separator := append(make([]byte, 0, len(target)+len("***")), path...), byte('?')
	for pair := range bytes.SplitSeq(query, []byte("&")) {
		out = append(out, separator)
		separator = '&'
		if key, _, valued := bytes.Cut(pair, []byte("=")); valued && decodesTo(key, name) {
			pair = append(key[:len(key):len(key)], "=***"...)
		}
		out = append(out, pair...)
	}
	return out
}
