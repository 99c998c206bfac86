package balance

import "math/bits"

// Hash hashes a client or backend key. Unlike hash/maphash, it is stable across processes and versions,
// because all nodes must compute the same table.
func Hash(b []byte) uint64 {
	h := uint64(fnvOffset)
	for _, c := range b {
		h = (h ^ uint64(c)) * fnvPrime
	}
	return mix(h)
}

const (
	fnvOffset = 14695981039346656037
	fnvPrime  = 1099511628211
	golden    = 0x9E3779B97F4A7C15
)

// Rehash returns the hash for attempt n. Attempt 0 uses h itself.
func Rehash(h uint64, n int) uint64 {
	if n == 0 {
		return h
	}
	return mix(h + uint64(n)*golden)
}

// mix makes every output bit depend on every bit of h. FNV alone yields similar hashes for short strings.
func mix(h uint64) uint64 {
	h = (h ^ h>>30) * 0xBF58476D1CE4E5B9
	h = (h ^ h>>27) * 0x94D049BB133111EB
	return h ^ h>>31
}

// below maps h uniformly to [0, n), using its upper bits.
func below(h uint64, n int) int {
	upper, _ := bits.Mul64(h, uint64(n))
	return int(upper)
}
