package config

import (
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// TSIGKey is a key for signing DNS updates (RFC 8945).
type TSIGKey struct {
	// Name and Algorithm are empty if the file contains only the secret.
	Name, Algorithm string
	// Secret is base64-encoded.
	Secret string
}

// tsigAlgorithms lists the untruncated SHA algorithms of RFC 8945 section 6.
var tsigAlgorithms = []string{"hmac-sha256", "hmac-sha512", "hmac-sha384", "hmac-sha224", "hmac-sha1"}

const defaultTSIGAlgorithm = "hmac-sha256"

var (
	// secretOrComment matches a comment or, in group 1, a quoted string or secret. Group 1 keeps a "//" in
	// base64 data from being mistaken for a comment.
	secretOrComment = regexp.MustCompile(`(?i)("[^"\n]*"|'[^'\n]*'|\bsecret[\s:]+[a-z0-9+/]{20,}=*)|(?s:/\*.*?\*/)|(?:#|//|;;).*`)
	// bindKey matches the output of BIND's tsig-keygen.
	bindKey = regexp.MustCompile(`(?is)^key\s+"?([^\s"{]+)"?\s*\{(.*)\}\s*;?$`)
	// knotKey matches the output of Knot's keymgr.
	knotKey      = regexp.MustCompile(`(?is)^key:\s*-\s*(id:.*)$`)
	keyStatement = regexp.MustCompile(`(?i)\b(id|algorithm|secret)[\s:]+["']?([^\s"';]+)`)
)

// ParseTSIGKey parses a key from tsig-keygen or keymgr, or a bare secret. Errors never quote the file.
func ParseTSIGKey(file []byte) (TSIGKey, error) {
	text := strings.TrimSpace(strings.TrimPrefix(string(file), "\uFEFF"))
	key := TSIGKey{Secret: text}
	text = strings.TrimSpace(secretOrComment.ReplaceAllString(text, "$1 "))
	statements, isBIND := "", false
	if m := bindKey.FindStringSubmatch(text); m != nil {
		key, statements, isBIND = TSIGKey{Name: m[1]}, m[2], true
	} else if m := knotKey.FindStringSubmatch(text); m != nil {
		key, statements = TSIGKey{}, m[1]
	}
	for _, m := range keyStatement.FindAllStringSubmatch(statements, -1) {
		switch strings.ToLower(m[1]) {
		case "id":
			key.Name = m[2]
		case "algorithm":
			key.Algorithm = strings.ToLower(m[2])
		case "secret":
			if isBIND && key.Secret != "" && key.Secret != m[2] {
				return TSIGKey{}, errors.New("contains multiple keys: keep only the key for DNS updates")
			}
			key.Secret = m[2]
		}
	}
	key.Name = strings.ToLower(strings.TrimSuffix(key.Name, "."))
	secret, err := base64.StdEncoding.DecodeString(key.Secret)
	switch {
	case key.Secret == "":
		return TSIGKey{}, errors.New("has no secret: expected a base64 secret or the output of tsig-keygen")
	case err != nil:
		return TSIGKey{}, errors.New("is not a TSIG key: expected a base64 secret or the output of tsig-keygen")
	case len(secret) < 16:
		return TSIGKey{}, fmt.Errorf("has a secret of only %d bytes: create a key with tsig-keygen", len(secret))
	case key.Algorithm != "" && !slices.Contains(tsigAlgorithms, key.Algorithm):
		return TSIGKey{}, fmt.Errorf("has an unsupported algorithm: create a key with tsig-keygen -a %s", defaultTSIGAlgorithm)
	}
	return key, nil
}
