package recentrequests

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/node/proxy/route"
)

// Asked are the names of the header fields and query parameters that the routes of a listener compare. Keys have the values of no others.
type Asked struct{ Headers, Parameters []string }

// maxValue is the length of the longest value that is kept, in bytes.
const maxValue = 256

// Key describes a request as far as routes ask about it. It implements the request of package route.
type Key struct {
	// Listener is the name of the listener that received the request.
	Listener []byte
	Method   []byte
	// Announced is the method of the request that a preflight is for; empty: the request is no preflight.
	Announced []byte
	// Host and Path are in the forms in which routes compare them.
	Host, Path []byte
	// Encrypted means that a trusted proxy received the request over https.
	Encrypted bool

	query  []byte
	fields []field
	// others have the hashes of the names that the request had, and whose values were not kept.
	otherFields, otherParameters hashes

	compared []string // see Compare
	unsure   bool
}

type field struct{ name, value []byte }

// Reset empties the key, and keeps its memory.
func (k *Key) Reset() {
	*k = Key{query: k.query[:0], fields: k.fields[:0], otherFields: k.otherFields[:0], otherParameters: k.otherParameters[:0]}
}

// AddField adds a header field. Of a field that no route asks about, only a hash of the name is kept: it shows later that a request did not have
// a certain field.
func (k *Key) AddField(a *Asked, name, value []byte) {
	if len(value) > maxValue || !slices.ContainsFunc(a.Headers, func(one string) bool { return strings.EqualFold(one, string(name)) }) {
		k.otherFields = k.otherFields.add(name)
		return
	}
	k.fields = append(k.fields, field{name, value})
}

// AddQuery adds the parameters of a query, in the same way.
func (k *Key) AddQuery(a *Asked, query []byte) {
	for name, pair := range route.Parameters(query) {
		if len(pair) > maxValue || !slices.Contains(a.Parameters, string(name)) {
			k.otherParameters = k.otherParameters.add(name)
			continue
		}
		if len(k.query) > 0 {
			k.query = append(k.query, '&')
		}
		k.query = append(k.query, pair...)
	}
}

// Append appends the encoded key.
func (k *Key) Append(to []byte) []byte {
	encrypted := []byte(nil)
	if k.Encrypted {
		encrypted = []byte{1}
	}
	for _, part := range [...][]byte{k.Listener, k.Method, k.Announced, k.Host, k.Path, encrypted, k.query, k.otherFields, k.otherParameters} {
		to = appendPart(to, part)
	}
	for _, f := range k.fields {
		to = appendPart(appendPart(to, f.name), f.value)
	}
	return to
}

func appendPart(to, part []byte) []byte {
	return append(binary.AppendUvarint(to, uint64(len(part))), part...)
}

// Read decodes a key that All has returned. k refers to encoded afterwards.
func (k *Key) Read(encoded []byte) {
	next := func() (part []byte) {
		length, n := binary.Uvarint(encoded)
		part, encoded = encoded[n:n+int(length):n+int(length)], encoded[n+int(length):]
		return part
	}
	*k = Key{fields: k.fields[:0]}
	k.Listener, k.Method, k.Announced, k.Host, k.Path = next(), next(), next(), next(), next()
	k.Encrypted, k.query, k.otherFields, k.otherParameters = len(next()) > 0, next(), next(), next()
	for len(encoded) > 0 {
		k.fields = append(k.fields, field{next(), next()})
	}
}

// Compare begins a comparison with routes that ask about these query parameters.
func (k *Key) Compare(parameters []string) { k.compared, k.unsure = parameters, false }

// Unsure reports whether the routes have asked about a value that was not kept. Then the result of the comparison means nothing.
func (k *Key) Unsure() bool { return k.unsure }

// Lacks reports whether the request had no header field of that name.
func (k *Key) Lacks(name string) bool {
	return !k.otherFields.has(name) && !slices.ContainsFunc(k.fields, func(f field) bool { return strings.EqualFold(name, string(f.name)) })
}

// LacksParameter reports whether the request had no query parameter of that name.
func (k *Key) LacksParameter(name string) bool {
	_, is := route.Parameter(k.query, name)
	return !is && !k.otherParameters.has(name)
}

// MethodName returns the method that routes compare.
func (k *Key) MethodName() []byte { return k.Method }

// Lookup returns the index of the first header field from i on with that name, or -1.
func (k *Key) Lookup(name string, i int) int {
	if k.otherFields.has(name) {
		k.unsure = true
	}
	for ; i < len(k.fields); i++ {
		if strings.EqualFold(name, string(k.fields[i].name)) {
			return i
		}
	}
	return -1
}

// Value returns the value of a header field by its index.
func (k *Key) Value(i int) []byte { return k.fields[i].value }

// Query returns the query parameters whose values were kept.
func (k *Key) Query() (query []byte, present bool) {
	if slices.ContainsFunc(k.compared, k.otherParameters.has) {
		k.unsure = true
	}
	return k.query, len(k.query) > 0
}

// hashes has two bytes for each of some names. A name that is not among them is certainly missing.
type hashes []byte

func hash(name string) uint16 {
	sum := uint32(2166136261) // FNV-1a
	for i := range len(name) {
		c := name[i]
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		sum = (sum ^ uint32(c)) * 16777619
	}
	return uint16(sum>>16) ^ uint16(sum)
}

func (h hashes) add(name []byte) hashes {
	return binary.LittleEndian.AppendUint16(h, hash(string(name)))
}

func (h hashes) has(name string) bool {
	wanted := hash(name)
	for i := 0; i < len(h); i += 2 {
		if binary.LittleEndian.Uint16(h[i:]) == wanted {
			return true
		}
	}
	return false
}
