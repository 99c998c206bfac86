package credentials

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/visible"
)

// Users is a parsed htpasswd file. It is immutable and safe for concurrent use.
type Users struct {
	entries []user // sorted by name
	seed    maphash.Seed
}

type user struct {
	name, hash string
	matches    func(password string) bool
}

const (
	// maxUserName is the maximum user name length in bytes. Names appear in logs.
	maxUserName = 255
	// maxPassword is the maximum password length in bytes. Some hashes take quadratic time.
	maxPassword = 512
)

// ParseUsers parses an htpasswd file of NAME:HASH lines. Warnings report weak but usable hashes. Warnings and errors
// include the line number.
func ParseUsers(file []byte) (users *Users, warnings, errors []error) {
	users = &Users{seed: maphash.MakeSeed()}
	known := make(map[string]int)
	var weak, wrong problems
	for number, line := range lines(file) {
		name, hash, ok := strings.Cut(line, ":")
		name = strings.TrimSpace(name)      // clients do not send the spaces around a name
		hash, _, _ = strings.Cut(hash, ":") // nginx allows a trailing comment field
		first := known[name]
		known[name] = number
		switch {
		case !ok || name == "":
			wrong.add(number, "malformed entry: expected NAME:HASH, as written by htpasswd -B")
			continue
		case len(name) > maxUserName || !utf8.ValidString(name) || strings.Contains(name, "\t") || !visible.Is(name):
			wrong.add(number, "invalid user name: too long, or contains an invisible character")
			continue
		case first != 0:
			wrong.add(number, "duplicate of the user on line %d: remove one entry", first)
			continue
		}
		matches, weakAlgorithm, err := parseHash(strings.TrimSpace(hash))
		if err != nil {
			wrong.add(number, "%w", err)
			continue
		}
		if weakAlgorithm != "" {
			weak.add(number, "weak %s hash: run htpasswd -B for this user", weakAlgorithm)
		}
		users.entries = append(users.entries, user{name, strings.TrimSpace(hash), matches})
	}
	if len(wrong) > 0 {
		return nil, weak, wrong
	}
	slices.SortFunc(users.entries, func(a, b user) int { return strings.Compare(a.name, b.name) })
	return users, weak, nil
}

// Len returns the number of users.
func (u *Users) Len() int { return len(u.entries) }

// Text returns the users file in normalized form, with one name:hash line per user.
func (u *Users) Text() []byte {
	var out []byte
	for _, e := range u.entries {
		out = fmt.Appendf(out, "%s:%s\n", e.name, e.hash)
	}
	return out
}

// HasSHA1 reports whether the result of [Users.Text] has a {SHA} or {SSHA} hash.
func HasSHA1(text []byte) bool { return bytes.Contains(text, []byte(":{")) }

// Check reports whether password is valid for the user. It can take up to a second. For an unknown name it
// verifies the password against another user's hash, chosen deterministically, so that timing does not reveal
// which names exist.
func (u *Users) Check(name, password string) bool {
	if len(u.entries) == 0 || len(password) > maxPassword {
		return false
	}
	i, known := slices.BinarySearchFunc(u.entries, name, func(e user, name string) int { return strings.Compare(e.name, name) })
	if !known {
		i = int(maphash.String(u.seed, name) % uint64(len(u.entries)))
	}
	matches := u.entries[i].matches(password)
	return matches && known
}
