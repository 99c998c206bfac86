package selection

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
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

// Cookies holds a node's sticky cookie keys and counters. It is safe for concurrent use.
type Cookies struct {
	keys       atomic.Pointer[keys]
	kept, sent atomic.Uint64
}

// NewCookies returns Cookies with a random process-local key.
func NewCookies() *Cookies {
	key := make([]byte, sha256.Size)
	rand.Read(key) // never fails
	c := &Cookies{}
	local := &keys{}
	local.add(key)
	c.keys.Store(local)
	return c
}

// keys holds the token keys. The first signs new tokens; all are accepted.
type keys struct {
	list    [][]byte
	ciphers []cipher.Block // parallel to list
}

func (k *keys) add(key []byte) {
	h := hmac.New(sha256.New, key)
	h.Write([]byte("\x00endpoints"))      // not a valid backend address
	block, _ := aes.NewCipher(h.Sum(nil)) // the key size is valid
	k.list, k.ciphers = append(k.list, key), append(k.ciphers, block)
}

// SetSecrets derives the sticky cookie keys from cluster-wide secrets. New cookies use the first key, and
// cookies made with any of the keys are accepted. SetSecrets does nothing if shared is empty.
func (c *Cookies) SetSecrets(shared [][]byte) error {
	if len(shared) == 0 {
		return nil
	}
	derived := &keys{}
	for _, secret := range shared {
		key, err := hkdf.Key(sha256.New, secret, nil, "pyserve sticky cookies", sha256.Size)
		if err != nil {
			return fmt.Errorf("derive sticky cookie key: %w", err)
		}
		derived.add(key)
	}
	if !slices.EqualFunc(c.keys.Load().list, derived.list, bytes.Equal) { // new keys invalidate every route's token cache
		c.keys.Store(derived)
	}
	return nil
}

// Counts returns the number of responses on sticky routes that kept the client's cookie, and the number that
// set a new one.
func (c *Cookies) Counts() (kept, sent uint64) { return c.kept.Load(), c.sent.Load() }

// sticky is a route's sticky cookie config.
type sticky struct {
	name       string
	attributes string // cookie attributes other than Secure
	secure     bool   // set Secure even over plain HTTP
	pools      []*upstream.Pool
	tokens     atomic.Pointer[tokens]
}

func newSticky(s *resourcev1.Sticky, pools ...*upstream.Pool) *sticky {
	if s == nil {
		return nil
	}
	made := &sticky{name: s.GetCookie(), attributes: "; Path=" + cmp.Or(s.GetPath(), "/"), pools: pools}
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

// token is a cookie value: a truncated HMAC of the backend's address, opaque and unforgeable without the key.
// It omits the route, so that it works across routes to the same backends, such as a page and its WebSocket,
// and survives renames.
//
// An endpoint's token consists of its backend's key and its own key, encrypted as one AES block, so that
// nothing is recomputed when endpoints change. The sole address of a host name keeps the name's token, which
// 0.2.0 nodes understand and which survives a change of address.
type token [sha256.Size / 2]byte

var tokenLength = base64.RawURLEncoding.EncodedLen(len(token{}))

// tokens caches the sticky cookie tokens of a route's backends.
type tokens struct {
	keys      *keys // keys used to compute the tokens
	ofBackend map[*upstream.Backend]token
	homes     map[token]home
	named     map[uint64][]home // backends with endpoints, by Key
}

// home is a client's sticky backend.
type home struct {
	pool     *upstream.Pool
	backend  *upstream.Backend
	outdated bool // the cookie uses an old key and must be reissued
}

// tokensOf returns the backends' sticky cookie tokens for the keys k. The tokens are computed lazily, since many
// routes get no requests.
func (s *sticky) tokensOf(k *keys) *tokens {
	if t := s.tokens.Load(); t != nil && t.keys == k {
		return t
	}
	t := &tokens{keys: k, ofBackend: make(map[*upstream.Backend]token), homes: make(map[token]home)}
	for i, key := range k.list {
		h := hmac.New(sha256.New, key)
		for _, pool := range s.pools {
			for _, m := range pool.Members() {
				// Hash only the address: a backend with a different health check is still the same server.
				h.Reset()
				h.Write([]byte(m.Backend.Address()))
				token := token(h.Sum(nil)[:len(token{})])
				if i == 0 {
					t.ofBackend[m.Backend] = token
					t.addNamed(pool, m.Backend)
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

func (t *tokens) addNamed(pool *upstream.Pool, b *upstream.Backend) {
	if !b.HasEndpoints() {
		return
	}
	if t.named == nil {
		t.named = make(map[uint64][]home)
	}
	t.named[b.Key()] = append(t.named[b.Key()], home{pool: pool, backend: b})
}

// usesNameToken reports whether b's sticky token is derived from its configured address rather than from its
// endpoint.
func usesNameToken(b *upstream.Backend) bool {
	return b.Spec().Port != 0 && len(b.Configured().Endpoints()) <= 1
}

// find returns the backend or endpoint that a sticky session token identifies, and whether it was found.
func (t *tokens) find(value token, scratch *token) (home, bool) {
	if own, ok := t.homes[value]; ok {
		if len(own.backend.Endpoints()) == 0 {
			return own, true
		}
		own.backend = own.pool.OldestEndpoint(own.backend)
		own.outdated = own.outdated || own.backend != nil && !usesNameToken(own.backend)
		return own, own.backend != nil
	}
	for i, c := range t.keys.ciphers {
		*scratch = value
		c.Decrypt(scratch[:], scratch[:])
		for _, own := range t.named[binary.BigEndian.Uint64(scratch[:8])] {
			if b := own.backend.EndpointByKey(binary.BigEndian.Uint64(scratch[8:])); b != nil {
				return home{pool: own.pool, backend: b, outdated: i > 0}, true
			}
		}
	}
	return home{}, false
}

// of returns the sticky cookie token of a backend or endpoint.
func (t *tokens) of(b *upstream.Backend, scratch *token) token {
	if b == b.Configured() || usesNameToken(b) {
		return t.ofBackend[b.Configured()]
	}
	binary.BigEndian.PutUint64(scratch[:8], b.Configured().Key())
	binary.BigEndian.PutUint64(scratch[8:], b.Key())
	t.keys.ciphers[0].Encrypt(scratch[:], scratch[:])
	return *scratch
}

// home returns the backend named by the client's cookie. It reports false if the cookie is missing or
// invalid, or the backend does not currently accept sticky clients.
func (s *Selection) home(c *Cookies) (home, bool) {
	sticky := s.policy.sticky
	if sticky == nil {
		return home{}, false
	}
	// A client sends one cookie for each matching path, and some may belong to other routes.
	r := s.request
	for i := r.Find(http1.Cookie, 0); i >= 0; i = r.Find(http1.Cookie, i+1) {
		for pair := range bytes.SplitSeq(r.Value(i), []byte(";")) {
			var t token
			value, _ := cookieIn(pair, sticky.name)
			if len(value) != tokenLength {
				continue
			}
			if _, err := base64.RawURLEncoding.Decode(t[:], value); err != nil {
				continue
			}
			if own, ok := sticky.tokensOf(c.keys.Load()).find(t, &s.block); ok {
				return own, own.pool.AcceptsReturning(own.backend) &&
					!s.policy.split.healthyElsewhere(own.pool)
			}
		}
	}
	return home{}, false
}

// AppendCookie appends Set-Cookie for the responding backend b, unless the client already has that cookie.
// fields holds the response headers: a publicly cacheable response gets no cookie, since the cache would pin
// all clients to b. secure reports whether the client uses HTTPS.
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
	token := sticky.tokensOf(c.keys.Load()).of(b, &s.block)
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

// isCacheable reports whether the Cache-Control headers in lines let shared caches reuse the response without
// validation (RFC 9111 sections 3 and 5.2.2).
func isCacheable(lines []byte) bool {
	var public, fresh, sharedAge, sharedFresh bool
	for len(lines) > 0 {
		line, rest, _ := bytes.Cut(lines, []byte("\n"))
		lines = rest
		name, value, _ := bytes.Cut(line, []byte(":"))
		if !http1.EqualFold(name, "cache-control") {
			continue
		}
		value = bytes.TrimRight(value, "\r")
		for element, rest := http1.NextElement(value); element != nil; element, rest = http1.NextElement(rest) {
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

// cookie returns the value of the first cookie with the given name, or nil.
func cookie(r *http1.Request, name string) []byte {
	for i := r.Find(http1.Cookie, 0); i >= 0; i = r.Find(http1.Cookie, i+1) {
		if value, ok := cookieIn(r.Value(i), name); ok {
			return value
		}
	}
	return nil
}

// cookieIn finds a cookie in a Cookie header value (RFC 6265 section 5.4).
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
