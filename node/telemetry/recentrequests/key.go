package recentrequests

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/node/route"
)

// SampledFields lists the headers and query parameters that a listener's routes match on. A Key stores no
// other values.
type SampledFields struct {
	Headers, Parameters []string
	Clients             bool // some route matches on the client's address
}

// maxValue is the maximum length of a stored value, in bytes.
const maxValue = 256

// Key holds the parts of a request that routes match on. It implements package route's request interface.
type Key struct {
	// Listener is the name of the listener that received the request.
	Listener []byte
	Method   []byte
	// Announced is the method requested by a CORS preflight, or empty for other requests.
	Announced []byte
	// Host and Path are normalized for route matching.
	Host, Path []byte
	// Encrypted means that the client used TLS, to the node or to a proxy in front of it.
	Encrypted bool
	// Client is the client's address, or nil if no route matches on it.
	Client []byte

	query  []byte
	fields []field
	// otherFields and otherParameters hold the name hashes of the headers and query parameters whose values were
	// not stored.
	otherFields, otherParameters hashes

	compared []string // see Compare
	unsure   bool
}

type field struct{ name, value []byte }

// Reset clears the key, retaining its memory.
func (k *Key) Reset() {
	*k = Key{query: k.query[:0], fields: k.fields[:0], otherFields: k.otherFields[:0], otherParameters: k.otherParameters[:0]}
}

// AddField adds a header. If no route matches on the header, only a hash of its name is stored, so that Lacks
// can still determine which headers were absent.
func (k *Key) AddField(a *SampledFields, name, value []byte) {
	matches := func(header string) bool { return strings.EqualFold(header, string(name)) }
	if len(value) > maxValue || !slices.ContainsFunc(a.Headers, matches) {
		k.otherFields = k.otherFields.add(name)
		return
	}
	k.fields = append(k.fields, field{name, value})
}

// AddQuery is like AddField for query parameters.
func (k *Key) AddQuery(a *SampledFields, query []byte) {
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
	for _, part := range [...][]byte{
		k.Listener, k.Method, k.Announced, k.Host, k.Path, encrypted, k.Client, k.query, k.otherFields, k.otherParameters,
	} {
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

// Read decodes a key returned by [Sample.All]. k then aliases encoded.
func (k *Key) Read(encoded []byte) {
	next := func() (part []byte) {
		length, n := binary.Uvarint(encoded)
		part, encoded = encoded[n:n+int(length):n+int(length)], encoded[n+int(length):]
		return part
	}
	*k = Key{fields: k.fields[:0]}
	k.Listener, k.Method, k.Announced, k.Host, k.Path = next(), next(), next(), next(), next()
	k.Encrypted, k.Client, k.query, k.otherFields, k.otherParameters = len(next()) > 0, next(), next(), next(), next()
	for len(encoded) > 0 {
		k.fields = append(k.fields, field{next(), next()})
	}
}

// Compare prepares k for matching against routes that use the given query parameters, and resets Unsure.
func (k *Key) Compare(parameters []string) { k.compared, k.unsure = parameters, false }

// Unsure reports whether matching needed a value that was not stored, which invalidates the result.
func (k *Key) Unsure() bool { return k.unsure }

// Lacks reports whether the request definitely lacked the named header.
func (k *Key) Lacks(name string) bool {
	return !k.otherFields.has(name) &&
		!slices.ContainsFunc(k.fields, func(f field) bool { return strings.EqualFold(name, string(f.name)) })
}

// LacksParameter reports whether the request definitely lacked the named query parameter.
func (k *Key) LacksParameter(name string) bool {
	_, is := route.Parameter(k.query, name)
	return !is && !k.otherParameters.has(name)
}

// ClientIP returns the client's address, or the zero value if it was not stored.
func (k *Key) ClientIP() netip.Addr {
	address, ok := netip.AddrFromSlice(k.Client)
	k.unsure = k.unsure || !ok
	return address
}

// MethodName returns the request method.
func (k *Key) MethodName() []byte { return k.Method }

// Lookup returns the index of the first header with the given name at or after i, or -1.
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

// Value returns the value of header i.
func (k *Key) Value(i int) []byte { return k.fields[i].value }

// Query returns the stored query parameters.
func (k *Key) Query() (query []byte, present bool) {
	if slices.ContainsFunc(k.compared, k.otherParameters.has) {
		k.unsure = true
	}
	return k.query, len(k.query) > 0
}

// hashes is a set of 16-bit name hashes. Lookups may have false positives but no false negatives.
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
