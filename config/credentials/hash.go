package credentials

import (
	"crypto/sha1"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/bcrypt"
)

// Cost limits per password. Higher costs would take more than about a second of CPU time, or too much memory.
const (
	maxBcryptCost   = 14
	maxRounds       = 1_000_000 // SHA-2 crypt rounds
	maxArgonMemory  = 256 << 10 // KiB
	maxArgonPasses  = 10
	maxArgonThreads = 16
)

var (
	errUnknownHash = errors.New("unsupported hash algorithm: run htpasswd -B for this user")
	errPlain       = errors.New("plaintext password or DES crypt hash: run htpasswd -B for this user")
	errWeakHash    = errors.New("weak or unsupported hash algorithm: run htpasswd -B for this user")
	errMalformed   = errors.New("malformed hash: run htpasswd -B for this user")
	errExpensive   = errors.New("hash cost too high: use a lower cost, such as htpasswd -B -C 10")
)

// parseHash returns a function that verifies passwords against hash. weak names the algorithm if it
// is weak but supported. Errors never contain the hash.
func parseHash(hash string) (matches func(password string) bool, weak string, err error) {
	kind := ""
	if parts := strings.SplitN(hash, "$", 3); len(parts) == 3 && parts[0] == "" {
		kind = parts[1]
	}
	switch kind {
	case "2a", "2b", "2y":
		matches, err = parseBcrypt(hash)
	case "argon2id":
		matches, err = parseArgon2id(hash)
	case "5":
		matches, err = parseSHACrypt(hash, sha256Crypt)
	case "6":
		matches, err = parseSHACrypt(hash, sha512Crypt)
	case "apr1":
		matches, err = parseAPR1(hash)
		weak = "MD5"
	case "1":
		err = errWeakHash
	case "":
		err = errPlain
		if strings.HasPrefix(hash, "{") {
			matches, err = parseSHA1(hash)
			weak = "SHA-1"
		}
	default:
		err = errUnknownHash
	}
	return matches, weak, err
}

// parseSHA1 parses {SHA} or {SSHA} and the base64 of the digest, which for {SSHA} is followed by a salt.
func parseSHA1(hash string) (func(string) bool, error) {
	scheme, encoded, _ := strings.Cut(hash, "}")
	if scheme != "{SHA" && scheme != "{SSHA" {
		return nil, errWeakHash
	}
	decoded, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || len(decoded) < sha1.Size || scheme == "{SHA" && len(decoded) > sha1.Size {
		return nil, errMalformed
	}

	want, salt := decoded[:sha1.Size], decoded[sha1.Size:]
	return func(password string) bool {
		got := sha1.Sum(append([]byte(password), salt...))
		return subtle.ConstantTimeCompare(got[:], want) == 1
	}, nil
}

func parseBcrypt(hash string) (func(string) bool, error) {
	const length = 60
	cost, err := bcrypt.Cost([]byte(hash))
	switch {
	case err != nil || len(hash) != length:
		return nil, errMalformed
	case cost > maxBcryptCost:
		return nil, errExpensive
	}
	return func(password string) bool {
		return bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
	}, nil
}

// parseArgon2id parses $argon2id$v=19$m=65536,t=3,p=4$SALT$HASH, the reference implementation's format.
func parseArgon2id(hash string) (func(string) bool, error) {
	parts := strings.Split(hash, "$")
	if len(parts) != 6 || parts[2] != fmt.Sprintf("v=%d", argon2.Version) {
		return nil, errMalformed
	}
	var memory, passes uint32
	var threads uint8
	if _, err := fmt.Sscanf(parts[3], "m=%d,t=%d,p=%d", &memory, &passes, &threads); err != nil || passes == 0 || threads == 0 {
		return nil, errMalformed
	}
	salt, errSalt := base64.RawStdEncoding.DecodeString(parts[4])
	want, errHash := base64.RawStdEncoding.DecodeString(parts[5])
	switch {
	case errSalt != nil || errHash != nil || len(salt) < 8 || len(want) < 16 || len(want) > 64:
		return nil, errMalformed
	case memory > maxArgonMemory || passes > maxArgonPasses || threads > maxArgonThreads:
		return nil, errExpensive
	}
	return func(password string) bool {
		got := argon2.IDKey([]byte(password), salt, passes, memory, threads, uint32(len(want)))
		return subtle.ConstantTimeCompare(got, want) == 1
	}, nil
}
