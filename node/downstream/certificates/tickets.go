package certificates

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"
)

// day is how long a key encrypts new session tickets.
const day = 24 * time.Hour

// tickets derives the keys that encrypt TLS session tickets. Nodes with the same secrets derive the same keys, so a client can resume
// its session at any of them.
type tickets struct{ secrets atomic.Pointer[[][]byte] }

// newTickets returns keys that only this process has.
func newTickets() *tickets {
	own := make([]byte, sha256.Size)
	rand.Read(own) // never fails
	t := &tickets{}
	t.secrets.Store(&[][]byte{own})
	return t
}

// set replaces the secrets, unless they are the same. New tickets use the first one.
func (t *tickets) set(shared [][]byte) {
	roots := make([][]byte, 0, len(shared))
	for _, secret := range shared {
		root := derive(secret, []byte("pyserve TLS session tickets"))
		roots = append(roots, root[:])
	}
	if !slices.EqualFunc(*t.secrets.Load(), roots, bytes.Equal) { // others cost every certificate new keys
		t.secrets.Store(&roots)
	}
}

// quicKeys returns the keys for stateless resets and address tokens of QUIC. They have no days, since a connection may be older than a day.
func (t *tickets) quicKeys() (reset, token [sha256.Size]byte) {
	first := (*t.secrets.Load())[0]
	return derive(first, []byte("QUIC stateless resets")), derive(first, []byte("QUIC address tokens"))
}

// keys returns the keys of a day for sessions with one certificate and one kind of client authentication. The first key encrypts new
// tickets. A ticket is accepted until the end of the next day (UTC), and one of the coming day because clocks differ.
//
// Other certificates have other keys. So a ticket of one site does not open another one, and a replaced certificate ends its sessions: it may
// have been replaced because its key was stolen.
func keys(secrets [][]byte, today int64, certificate, clientAuth [sha256.Size]byte) [][sha256.Size]byte {
	out := make([][sha256.Size]byte, 0, 3*len(secrets))
	for _, of := range []int64{today, today - 1, today + 1} {
		context := binary.BigEndian.AppendUint64(nil, uint64(of))
		context = append(append(context, certificate[:]...), clientAuth[:]...)
		for _, secret := range secrets {
			out = append(out, derive(secret, context))
		}
	}
	return out
}

// derive is a pseudorandom function, as in the expansion of HKDF (RFC 5869).
func derive(secret, context []byte) (key [sha256.Size]byte) {
	mac := hmac.New(sha256.New, secret)
	mac.Write(context)
	mac.Sum(key[:0])
	return key
}
