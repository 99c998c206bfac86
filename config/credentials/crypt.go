package credentials

import (
	"crypto/md5"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/subtle"
	"hash"
	"strconv"
	"strings"
)

// cryptDigits is the base64 alphabet of crypt(3).
const cryptDigits = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"

// appendCrypt appends the crypt(3) base64 encoding of three bytes, least significant bits first. digits is the
// number of characters to append: four, or fewer for the final group.
func appendCrypt(out []byte, high, middle, low byte, digits int) []byte {
	bits := uint32(high)<<16 | uint32(middle)<<8 | uint32(low)
	for range digits {
		out = append(out, cryptDigits[bits&63])
		bits >>= 6
	}
	return out
}

// shaCrypt is one of the two SHA-2 methods of crypt(3) (https://www.akkadia.org/drepper/SHA-crypt.txt).
type shaCrypt struct {
	new func() hash.Hash
	// encode encodes a digest in the method's byte order.
	encode func(sum []byte) []byte
}

var (
	sha256Crypt = &shaCrypt{sha256.New, func(sum []byte) (out []byte) {
		for i, k := 0, 0; i < 10; i++ {
			group := [3]int{k, (k + 10) % 30, (k + 20) % 30}
			out = appendCrypt(out, sum[group[0]], sum[group[1]], sum[group[2]], 4)
			k = (k + 21) % 30
		}
		return appendCrypt(out, 0, sum[31], sum[30], 3)
	}}
	sha512Crypt = &shaCrypt{sha512.New, func(sum []byte) (out []byte) {
		for i, k := 0, 0; i < 21; i++ {
			group := [3]int{k, (k + 21) % 63, (k + 42) % 63}
			out = appendCrypt(out, sum[group[0]], sum[group[1]], sum[group[2]], 4)
			k = (k + 22) % 63
		}
		return appendCrypt(out, 0, 0, sum[63], 2)
	}}
)

const (
	defaultRounds = 5000
	leastRounds   = 1000
	maxCryptSalt  = 16
)

// parseSHACrypt reads $5$[rounds=N$]SALT$HASH.
func parseSHACrypt(hash string, method *shaCrypt) (func(string) bool, error) {
	parts := strings.Split(hash, "$")
	rounds := defaultRounds
	if text, ok := strings.CutPrefix(parts[2], "rounds="); ok {
		n, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return nil, errMalformed
		}
		if n > maxRounds {
			return nil, errExpensive
		}
		rounds, parts = max(int(n), leastRounds), append(parts[:2], parts[3:]...)
	}
	if len(parts) != 4 || len(parts[2]) > maxCryptSalt || len(parts[3]) != len(method.encode(make([]byte, method.new().Size()))) {
		return nil, errMalformed
	}
	salt, want := parts[2], []byte(parts[3])
	return func(password string) bool {
		return subtle.ConstantTimeCompare(method.sum(password, salt, rounds), want) == 1
	}, nil
}

// sum computes the hash. The comments give the specification's step numbers.
func (c *shaCrypt) sum(password, salt string, rounds int) []byte {
	h := c.new()
	write := func(parts ...[]byte) []byte {
		h.Reset()
		for _, part := range parts {
			h.Write(part)
		}
		return h.Sum(nil)
	}
	key, salted := []byte(password), []byte(salt)
	b := write(key, salted, key) // 4 to 8
	h.Reset()
	h.Write(key)                       // 2
	h.Write(salted)                    // 3
	h.Write(repeated(b, len(key)))     // 9 and 10
	for n := len(key); n > 0; n /= 2 { // 11
		if n%2 == 1 {
			h.Write(b)
		} else {
			h.Write(key)
		}
	}
	a := h.Sum(nil) // 12
	h.Reset()
	for range key { // 13 to 15
		h.Write(key)
	}
	p := repeated(h.Sum(nil), len(key)) // 16
	h.Reset()
	for range 16 + int(a[0]) { // 17 to 19
		h.Write(salted)
	}
	s := repeated(h.Sum(nil), len(salted)) // 20
	for i := range rounds {                // 21
		a = write(stretch(i, a, p, s)...)
	}
	return c.encode(a)
}

// stretch returns the input of one round: the previous digest, the key and the salt, in a round-dependent order.
func stretch(round int, last, key, salt []byte) [][]byte {
	parts := make([][]byte, 0, 4)
	if round%2 == 1 {
		parts = append(parts, key)
	} else {
		parts = append(parts, last)
	}
	if round%3 != 0 {
		parts = append(parts, salt)
	}
	if round%7 != 0 {
		parts = append(parts, key)
	}
	if round%2 == 1 {
		return append(parts, last)
	}
	return append(parts, key)
}

// repeated returns b repeated and truncated to n bytes.
func repeated(b []byte, n int) []byte {
	out := make([]byte, 0, n+len(b))
	for len(out) < n {
		out = append(out, b...)
	}
	return out[:n]
}

// apr1Magic is the prefix of Apache's MD5 crypt variant.
const apr1Magic = "$apr1$"

// parseAPR1 reads $apr1$SALT$HASH.
func parseAPR1(hash string) (func(string) bool, error) {
	salt, want, ok := strings.Cut(strings.TrimPrefix(hash, apr1Magic), "$")
	if !ok || len(salt) > 8 || len(want) != 22 {
		return nil, errMalformed
	}
	return func(password string) bool {
		return subtle.ConstantTimeCompare(apr1(password, salt), []byte(want)) == 1
	}, nil
}

func apr1(password, salt string) []byte {
	key, salted := []byte(password), []byte(salt)
	sum := func(parts ...[]byte) []byte {
		h := md5.New()
		for _, part := range parts {
			h.Write(part)
		}
		return h.Sum(nil)
	}
	first := [][]byte{key, []byte(apr1Magic), salted, repeated(sum(key, salted, key), len(key))}
	for n := len(key); n > 0; n /= 2 {
		if n%2 == 1 {
			first = append(first, []byte{0})
		} else {
			first = append(first, key[:1])
		}
	}
	last := sum(first...)
	for i := range 1000 {
		last = sum(stretch(i, last, key, salted)...)
	}
	var out []byte
	for i := range 5 {
		third := i + 12
		if i == 4 {
			third = 5
		}
		out = appendCrypt(out, last[i], last[i+6], last[third], 4)
	}
	return appendCrypt(out, 0, 0, last[11], 2)
}
