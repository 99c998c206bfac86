package selection

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Cookies holds what the sticky cookies of a node's routes have in common: the keys, and how many responses set one. Its methods may
// be called concurrently.
type Cookies struct {
	keys       atomic.Pointer[keys]
	kept, sent atomic.Uint64
}

// NewCookies returns Cookies with a random key, which only this process knows.
func NewCookies() *Cookies {
	key := make([]byte, sha256.Size)
	rand.Read(key) // never fails
	c := &Cookies{}
	c.keys.Store(&keys{list: [][]byte{key}})
	return c
}

// keys are those of tokens. The first one makes new tokens; tokens of all are accepted.
type keys struct {
	list [][]byte
}

// SetSecrets derives the keys from secrets that all nodes of a cluster share. New cookies use the first; those of the others are
// accepted. Without secrets the keys stay as they are.
func (c *Cookies) SetSecrets(shared [][]byte) error {
	if len(shared) == 0 {
		return nil
	}
	derived := &keys{}
	for _, secret := range shared {
		key, err := hkdf.Key(sha256.New, secret, nil, "pyserve sticky cookies", sha256.Size)
		if err != nil {
			return fmt.Errorf("derive the key of sticky cookies: %w", err)
		}
		derived.list = append(derived.list, key)
	}
	if !slices.EqualFunc(c.keys.Load().list, derived.list, bytes.Equal) { // new keys cost every route new tokens
		c.keys.Store(derived)
	}
	return nil
}

// Counts returns how many responses of sticky routes left the client's cookie as it was, and how many set one.
func (c *Cookies) Counts() (kept, sent uint64) { return c.kept.Load(), c.sent.Load() }

// sticky is the sticky cookie of a route.
type sticky struct {
	name       string
	attributes string // all but Secure
	secure     bool   // also over plain HTTP
	pools      []*upstream.Pool
	tokens     atomic.Pointer[tokens]
}

func newSticky(s *resourcev1.Sticky, pools ...*upstream.Pool) *sticky {
	if s == nil {
		return nil
	}
	made := &sticky{name: s.GetCookie(), attributes: "; Path=/", pools: pools}
	if ttl := s.GetTtl().AsDuration(); ttl > 0 {
		made.attributes += "; Max-Age=" + strconv.FormatInt(int64((ttl+time.Second-1)/time.Second), 10)
	}
	made.attributes += "; HttpOnly; SameSite="
	switch s.GetSameSite() {
	case resourcev1.SameSite_SAME_SITE_STRICT:
		made.attributes += "Strict"
	case resourcev1.SameSite_SAME_SITE_NONE:
		made.attributes += "None"
		made.secure = true
	default:
		made.attributes += "Lax"
	}
	// Browsers accept cookies with these names only if they are Secure (RFC 6265bis section 4.1.3).
	for _, prefix := range []string{"__secure-", "__host-"} {
		made.secure = made.secure || strings.HasPrefix(strings.ToLower(made.name), prefix)
	}
	return made
}

// token is the value of a cookie: the first half of an HMAC of a backend's address. Without the key it can neither be read nor made.
// It does not contain the route: a page and its WebSocket may be two routes to the same backends, and a route that is renamed must
// not lose its clients.
type token [sha256.Size / 2]byte

var tokenLength = base64.RawURLEncoding.EncodedLen(len(token{}))

// tokens are those of all backends of a route.
type tokens struct {
	keys      *keys // that made them
	ofBackend map[*upstream.Backend]token
	homes     map[token]home
}

// home is the backend that a client has to return to.
type home struct {
	pool     *upstream.Pool
	backend  *upstream.Backend
	outdated bool // the key of the cookie is about to expire: the response sets a new one
}

// tokensOf returns the tokens for k. The first request after a change of keys makes them: most of many routes get none.
func (s *sticky) tokensOf(k *keys) *tokens {
	if t := s.tokens.Load(); t != nil && t.keys == k {
		return t
	}
	t := &tokens{keys: k, ofBackend: make(map[*upstream.Backend]token), homes: make(map[token]home)}
	for i, key := range k.list {
		h := hmac.New(sha256.New, key)
		for _, pool := range s.pools {
			for _, m := range pool.Members() {
				// Only the address: a backend with another health check is still the same server.
				h.Reset()
				h.Write([]byte(m.Backend.Address()))
				token := token(h.Sum(nil)[:len(token{})])
				if i == 0 {
					t.ofBackend[m.Backend] = token
				}
				if _, exists := t.homes[token]; !exists { // an address in two pools belongs to the first
					t.homes[token] = home{pool: pool, backend: m.Backend, outdated: i > 0}
				}
			}
		}
	}
	s.tokens.Store(t)
	return t
}

// home returns the backend of the client's cookie. It reports false if there is no valid cookie, or if that backend does not accept its
// returning clients now.
func (s *Selection) home(c *Cookies) (home, bool) {
	sticky := s.policy.sticky
	if sticky == nil {
		return home{}, false
	}
	value := cookie(s.request, sticky.name)
	var t token
	if len(value) != tokenLength {
		return home{}, false
	}
	if _, err := base64.RawURLEncoding.Decode(t[:], value); err != nil {
		return home{}, false
	}
	own, ok := sticky.tokensOf(c.keys.Load()).homes[t]
	return own, ok && own.pool.AcceptsReturning(own.backend) && !s.policy.split.healthyElsewhere(own.pool)
}

// AppendCookie appends Set-Cookie for b, which has responded, unless the client has that cookie already. fields are those of the
// response: one that shared caches may store gets no cookie, since the cache would give this backend to all clients. secure is true if
// the client uses https.
func (s *Selection) AppendCookie(out, fields []byte, b *upstream.Backend, secure bool, c *Cookies) []byte {
	sticky := s.policy.sticky
	switch {
	case sticky == nil:
		return out
	case b == s.named:
		c.kept.Add(1)
		return out
	case isCacheable(fields):
		return out
	}
	c.sent.Add(1)
	token := sticky.tokensOf(c.keys.Load()).ofBackend[b]
	out = append(out, "Set-Cookie: "...)
	out = append(out, sticky.name...)
	out = append(out, '=')
	out = base64.RawURLEncoding.AppendEncode(out, token[:])
	out = append(out, sticky.attributes...)
	if sticky.secure || secure {
		out = append(out, "; Secure"...)
	}
	return append(out, "\r\n"...)
}

// isCacheable reports whether the Cache-Control among header lines lets shared caches reuse the response without validation (RFC 9111
// sections 3 and 5.2.2).
func isCacheable(lines []byte) bool {
	var public, fresh, sharedAge, sharedFresh bool
	for len(lines) > 0 {
		line, rest, _ := bytes.Cut(lines, []byte("\n"))
		lines = rest
		name, value, _ := bytes.Cut(line, []byte(":"))
		if !http1.EqualFold(name, "cache-control") {
			continue
		}
		for element, rest := http1.NextElement(bytes.TrimRight(value, "\r")); element != nil; element, rest = http1.NextElement(rest) {
			directive, argument, _ := bytes.Cut(element, []byte("="))
			lasts := len(bytes.Trim(argument, "\"0")) > 0
			switch {
			case http1.EqualFold(directive, "private"), http1.EqualFold(directive, "no-store"), http1.EqualFold(directive, "no-cache"):
				return false
			case http1.EqualFold(directive, "public"):
				public = true
			case http1.EqualFold(directive, "max-age"):
				fresh = lasts
			case http1.EqualFold(directive, "s-maxage"):
				sharedAge, sharedFresh = true, lasts
			}
		}
	}
	return public || sharedFresh || fresh && !sharedAge
}

// cookie returns the value of the first cookie with a name; nil: there is none.
func cookie(r *http1.Request, name string) []byte {
	for i := r.Find(http1.Cookie, 0); i >= 0; i = r.Find(http1.Cookie, i+1) {
		if value, ok := cookieIn(r.Value(i), name); ok {
			return value
		}
	}
	return nil
}

// cookieIn reads a Cookie field as servers do: pairs between semicolons (RFC 6265 section 5.4).
func cookieIn(field []byte, name string) (value []byte, ok bool) {
	for len(field) > 0 {
		pair := field
		if end := bytes.IndexByte(field, ';'); end >= 0 {
			pair, field = field[:end], field[end+1:]
		} else {
			field = nil
		}
		pair = bytes.Trim(pair, " \t")
		if len(pair) <= len(name) || pair[len(name)] != '=' || string(pair[:len(name)]) != name {
			continue
		}
		value = pair[len(name)+1:]
		if len(value) >= 2 && value[0] == '"' && value[len(value)-1] == '"' {
			value = value[1 : len(value)-1]
		}
		return value, true
	}
	return nil, false
}
