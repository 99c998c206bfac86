package auth

import (
	"bytes"
	"compress/flate"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/filter"
)

// sessionKey encrypts sessions and login states. XChaCha20-Poly1305 has no practical limit on random nonces, which
// matters because any client can make a node encrypt a state.
type sessionKey [model.SessionKeyBytes]byte

// SetSessionKey replaces the session key, which ends all sessions. Without a key, OIDC routes respond with 503.
func (s *Set) SetSessionKey(key []byte) error {
	if len(key) != model.SessionKeyBytes {
		s.sessionKey.Store(nil)
		if key != nil {
			return fmt.Errorf("session key has %d bytes, want %d", len(key), model.SessionKeyBytes)
		}
		return nil
	}
	s.sessionKey.Store((*sessionKey)(bytes.Clone(key)))
	return nil
}

// cookieJar reads and sets a request's login cookies.
type cookieJar struct {
	c       *filter.Context
	key     *sessionKey
	host    string            // the public host name; cookies are not specific to a port
	prefix  string            // of all names
	cookies map[string]string // the first value of each name, without the prefix
	changes []*http.Cookie
}

// newCookieJar leaves the event loop, because whatever needs a jar decrypts or may wait for the provider.
func newCookieJar(c *filter.Context, key *sessionKey) *cookieJar {
	c.LeaveLoop()
	j := &cookieJar{
		c: c, key: key, host: strings.ToLower(string(c.Client.Hostname(c.Request))), prefix: filter.LoginCookiePrefix,
		cookies: map[string]string{},
	}
	if c.Client.HTTPS() {
		j.prefix = filter.HostCookiePrefix + j.prefix
	}
	for _, cookie := range slices.Backward(strings.Split(string(c.LoginCookies), ";")) {
		if rest, ok := strings.CutPrefix(cookie, j.prefix); ok {
			name, value, _ := strings.Cut(rest, "=")
			j.cookies[name] = value
		}
	}
	return j
}

// set adds a cookie to the response. An empty value deletes the cookie.
func (j *cookieJar) set(name, value string, lifetime time.Duration) {
	cookie := &http.Cookie{
		Name: j.prefix + name, Value: value, Path: "/", MaxAge: int((lifetime + time.Second - 1) / time.Second),
		HttpOnly: true, Secure: j.c.Client.HTTPS(), SameSite: http.SameSiteLaxMode,
	}
	if value == "" {
		cookie.MaxAge = -1
	}
	if cookie.Valid() == nil { // the name may come from the client
		j.changes = append(j.changes, cookie)
	}
}

// respond returns an uncacheable response with the changed cookies.
func (j *cookieJar) respond(status int, body []byte) *filter.Response {
	r := j.c.Respond(status, body)
	r.Header.Add("Cache-Control", "no-store")
	for _, cookie := range j.changes {
		r.Header.Add("Set-Cookie", cookie.String())
	}
	return r
}

func (j *cookieJar) redirect(location string) *filter.Response {
	r := j.respond(http.StatusFound, nil)
	r.Header.Add("Location", location)
	return r
}

// seal returns "ROUTE.CIPHERTEXT". The ciphertext is bound to the scheme, the host and a purpose.
func (j *cookieJar) seal(route, purpose string, data []byte) string {
	aead, _ := chacha20poly1305.NewX(j.key[:]) // fails only for another key size
	nonce := make([]byte, aead.NonceSize())
	rand.Read(nonce) // never fails
	return route + "." + base64.RawURLEncoding.EncodeToString(aead.Seal(nonce, nonce, data, j.binding(route, purpose)))
}

// open reverses seal, for any route.
func (j *cookieJar) open(purpose, text string) ([]byte, error) {
	aead, _ := chacha20poly1305.NewX(j.key[:])
	route, text, _ := strings.Cut(text, ".")
	sealed, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(sealed) < aead.NonceSize() {
		return nil, errors.New("malformed value")
	}
	return aead.Open(nil, sealed[:aead.NonceSize()], sealed[aead.NonceSize():], j.binding(route, purpose))
}

func (j *cookieJar) binding(route, purpose string) []byte {
	return fmt.Appendf(nil, "%q %q %q %q", j.prefix, j.host, route, purpose)
}

const (
	// maxCookieValue leaves room for the name and the attributes in the 4096 bytes that browsers store.
	maxCookieValue = 3900
	// maxSessionCookies limits a session that does not fit in one cookie. Only claim_headers can make it that large.
	maxSessionCookies = 4
	// minCompressed is the size in bytes from which a session or a return URL is compressed.
	minCompressed = 1 << 10
)

func sessionCookie(client string, part int) string {
	if part == 0 {
		return client
	}
	return client + "_" + strconv.Itoa(part)
}

// session returns a client's session, which may have expired.
func (j *cookieJar) session(client string) (*session, error) {
	text := ""
	for part := 0; part < maxSessionCookies && len(text) == part*maxCookieValue; part++ {
		text += j.cookies[sessionCookie(client, part)]
	}
	if text == "" {
		return nil, errors.New("no session cookie")
	}
	data, err := j.open("session "+client, text)
	if err != nil {
		return nil, errors.New("invalid session cookie: it is altered, is for another host, or predates a key rotation")
	}
	s := &session{}
	return s, json.NewDecoder(unpack(data)).Decode(s)
}

// Values of the first byte of packed data.
const plain, compressed = 'j', 'z'

// pack compresses data if it is long.
func pack(data []byte) []byte {
	if len(data) < minCompressed {
		return append([]byte{plain}, data...)
	}
	out := bytes.NewBuffer([]byte{compressed})
	w, _ := flate.NewWriter(out, flate.DefaultCompression) // neither the level nor the buffer can fail
	w.Write(data)
	w.Close()
	return out.Bytes()
}

// unpack reverses pack.
func unpack(data []byte) io.Reader {
	if data[0] == compressed {
		return flate.NewReader(bytes.NewReader(data[1:]))
	}
	return bytes.NewReader(data[1:])
}

// sealSession returns the value of a session's cookies.
func (j *cookieJar) sealSession(o *OIDC, s *session) string {
	data, _ := json.Marshal(s) // strings and numbers always marshal
	return j.seal(o.route, "session "+o.client, pack(data))
}

// setSession replaces the session of o's client with a result of sealSession.
func (j *cookieJar) setSession(o *OIDC, text string, lifetime time.Duration) error {
	if limit := maxSessionCookies * maxCookieValue; len(text) > limit {
		return fmt.Errorf("the session needs %d bytes of cookies (limit %d): remove a claim from claim_headers", len(text), limit)
	}
	for part := range maxSessionCookies {
		name, n := sessionCookie(o.client, part), min(len(text), maxCookieValue)
		if n > 0 || j.cookies[name] != "" {
			j.set(name, text[:n], lifetime)
		}
		text = text[n:]
	}
	return nil
}
