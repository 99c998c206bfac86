package credentials

import (
	"crypto/sha256"
	"fmt"
)

// UserLine returns the htpasswd line for a plaintext password. The salt is derived from the name, because a config must
// produce the same resources on every machine.
func UserLine(name, password string) []byte {
	sum := sha256.Sum256([]byte("pyserve user " + name))
	salt := make([]byte, maxCryptSalt)
	for i := range salt {
		salt[i] = cryptDigits[sum[i]&63]
	}
	return fmt.Appendf(nil, "%s:$6$%s$%s\n", name, salt, sha512Crypt.sum(password, string(salt), defaultRounds))
}
