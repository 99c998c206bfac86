package store

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
)

// SealKeyBytes is the length of a storage encryption key.
const SealKeyBytes = 32

// sealVersion is the only supported format version for encrypted commands and snapshots.
const sealVersion = 1

const (
	keyIDBytes    = 8
	nonceBytes    = 12
	tagBytes      = 16
	saltBytes     = 32
	sealedHead    = 1 + keyIDBytes // version, key ID
	commandHead   = sealedHead + nonceBytes
	snapshotHead  = sealedHead + saltBytes
	snapshotChunk = 64 << 10 // plaintext size, excluding the tag
)

// sealer encrypts with its first key and decrypts with any of its keys. It is safe for concurrent use.
type sealer struct {
	keys     atomic.Pointer[[]*sealKey]
	versions versions // supported command versions
}

// newSealer returns a sealer for one or more concatenated keys of SealKeyBytes each.
func newSealer(joined []byte) (*sealer, error) {
	k := &sealer{versions: currentVersions()}
	return k, k.use(joined)
}

// use replaces the keys. Data encrypted with a dropped key becomes unreadable.
func (k *sealer) use(joined []byte) error {
	if len(joined) == 0 || len(joined)%SealKeyBytes != 0 {
		return fmt.Errorf("invalid storage encryption keys: %d bytes, want %d per key", len(joined), SealKeyBytes)
	}
	var keys []*sealKey
	for raw := range slices.Chunk(joined, SealKeyBytes) {
		key, err := newSealKey(raw)
		if err != nil {
			return err
		}
		keys = append(keys, key)
	}
	k.keys.Store(&keys)
	return nil
}

// fixed returns a copy of k that is unaffected by later key changes.
func (k *sealer) fixed() *sealer {
	out := &sealer{versions: k.versions}
	out.keys.Store(k.keys.Load())
	return out
}

// current returns the encryption key.
func (k *sealer) current() *sealKey { return (*k.keys.Load())[0] }

// isCurrent reports whether data is encrypted with the current key.
func (k *sealer) isCurrent(data []byte) bool {
	return len(data) >= sealedHead && bytes.Equal(data[1:sealedHead], k.current().id)
}

// errKeyMismatch is distinct from errCorrupt because restoring data without its key is an easy mistake to make.
var errKeyMismatch = errors.New("data is corrupt or does not match identity/seal.key; restore both from the same backup")

// keyOf validates the header of encrypted data and returns the key that the data was encrypted with.
func (k *sealer) keyOf(head []byte) (*sealKey, error) {
	switch {
	case head[0] > sealVersion:
		return nil, fmt.Errorf("%w (encryption format %d, highest supported %d)", errTooNew, head[0], sealVersion)
	case head[0] != sealVersion:
		return nil, errors.New("corrupt data: not encrypted")
	}
	for _, key := range *k.keys.Load() {
		if bytes.Equal(head[1:sealedHead], key.id) {
			return key, nil
		}
	}
	return nil, errKeyMismatch
}

// sealKey encrypts and authenticates with AES-256-GCM.
//
// Commands use random nonces, which is safe for 2^32 commands per key: 100 per second for a year. Each
// snapshot uses a subkey derived from a random salt. Its chunks are numbered and the last is marked, which
// detects removal, reordering and truncation.
type sealKey struct {
	key      []byte
	id       []byte // identifies the key without revealing it
	commands cipher.AEAD
}

func newSealKey(raw []byte) (*sealKey, error) {
	k := &sealKey{key: bytes.Clone(raw)}
	id, err := k.derive(nil, "pyserve store: key id")
	if err != nil {
		return nil, err
	}
	k.id = id[:keyIDBytes]
	k.commands, err = k.aead(nil, "pyserve store: commands")
	return k, err
}

func (k *sealKey) derive(salt []byte, purpose string) ([]byte, error) {
	derived, err := hkdf.Key(sha256.New, k.key, salt, purpose, SealKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("derive key: %w", err)
	}
	return derived, nil
}

func (k *sealKey) aead(salt []byte, purpose string) (cipher.AEAD, error) {
	key, err := k.derive(salt, purpose)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("create cipher: %w", err)
	}
	return cipher.NewGCM(block)
}

// head returns the header for encrypted data, in a slice of the given capacity.
func (k *sealKey) head(capacity int) []byte {
	return append(append(make([]byte, 0, capacity), sealVersion), k.id...)
}

// errCorrupt is deliberately vague, so that it reveals nothing to an attacker.
var errCorrupt = errors.New("corrupt data: authentication failed")

// seal encrypts buf[commandHead:] in place and fills in the header.
func (k *sealer) seal(buf []byte) []byte {
	key := k.current()
	copy(buf, key.head(sealedHead))
	nonce := buf[sealedHead:commandHead]
	rand.Read(nonce) // never returns an error
	return key.commands.Seal(buf[:commandHead], nonce, buf[commandHead:], buf[:sealedHead])
}

// open decrypts the output of seal. It does not modify data.
func (k *sealer) open(data []byte) ([]byte, error) {
	if len(data) < commandHead+tagBytes {
		return nil, fmt.Errorf("corrupt data: too short (%d bytes)", len(data))
	}
	key, err := k.keyOf(data)
	if err != nil {
		return nil, err
	}
	plain, err := key.commands.Open(nil, data[sealedHead:commandHead], data[commandHead:], data[:sealedHead])
	if err != nil {
		return nil, errCorrupt
	}
	return plain, nil
}

// reseal re-encrypts a command with the current key, if necessary.
func (k *sealer) reseal(data []byte) ([]byte, error) {
	if k.isCurrent(data) {
		return data, nil
	}
	plain, err := k.open(data)
	if err != nil {
		return nil, err
	}
	buf := make([]byte, commandHead, commandHead+len(plain)+tagBytes)
	return k.seal(append(buf, plain...)), nil
}

func chunkNonce(counter uint64, last bool) []byte {
	nonce := make([]byte, nonceBytes)
	binary.BigEndian.PutUint64(nonce, counter)
	if last {
		nonce[nonceBytes-1] = 1
	}
	return nonce
}

// sealWriter encrypts a stream. Close writes the last chunk.
type sealWriter struct {
	to      io.Writer
	aead    cipher.AEAD
	counter uint64
	plain   []byte
	sealed  []byte
	err     error
}

func (k *sealer) newWriter(to io.Writer) (*sealWriter, error) {
	key, salt := k.current(), make([]byte, saltBytes)
	rand.Read(salt)
	aead, err := key.aead(salt, "pyserve store: snapshot")
	if err != nil {
		return nil, err
	}
	if _, err := to.Write(append(key.head(snapshotHead), salt...)); err != nil {
		return nil, err
	}
	return &sealWriter{
		to: to, aead: aead,
		plain: make([]byte, 0, snapshotChunk), sealed: make([]byte, 0, snapshotChunk+tagBytes),
	}, nil
}

// Write implements io.Writer. It buffers a full chunk until more data arrives, because the last chunk must be
// marked.
func (w *sealWriter) Write(p []byte) (n int, err error) {
	for len(p) > 0 && w.err == nil {
		if len(w.plain) == snapshotChunk {
			w.flush(false)
		}
		took := copy(w.plain[len(w.plain):snapshotChunk], p)
		w.plain = w.plain[:len(w.plain)+took]
		p, n = p[took:], n+took
	}
	return n, w.err
}

// Close writes the last chunk. It does not close the underlying writer.
func (w *sealWriter) Close() error {
	if w.err == nil {
		w.flush(true)
	}
	return w.err
}

func (w *sealWriter) flush(last bool) {
	w.sealed = w.aead.Seal(w.sealed[:0], chunkNonce(w.counter, last), w.plain, nil)
	_, w.err = w.to.Write(w.sealed)
	w.counter++
	w.plain = w.plain[:0]
}

// sealReader decrypts the output of a sealWriter. It returns [io.EOF] only after the chunk marked as last.
type sealReader struct {
	from    io.Reader
	aead    cipher.AEAD
	counter uint64
	sealed  []byte // one chunk plus a lookahead byte
	held    int    // bytes in sealed
	opened  []byte
	plain   []byte // the unread part of opened
	last    bool
}

func (k *sealer) newReader(from io.Reader) (*sealReader, error) {
	head := make([]byte, snapshotHead)
	if _, err := io.ReadFull(from, head); err != nil {
		return nil, fmt.Errorf("truncated: %w", err)
	}
	key, err := k.keyOf(head)
	if err != nil {
		return nil, err
	}
	aead, err := key.aead(head[sealedHead:], "pyserve store: snapshot")
	return &sealReader{from: from, aead: aead, sealed: make([]byte, snapshotChunk+tagBytes+1)}, err
}

// Read implements io.Reader.
func (r *sealReader) Read(p []byte) (int, error) {
	for len(r.plain) == 0 {
		if r.last {
			return 0, io.EOF
		}
		if err := r.chunk(); err != nil {
			return 0, err
		}
	}
	n := copy(p, r.plain)
	r.plain = r.plain[n:]
	return n, nil
}

func (r *sealReader) chunk() error {
	n, err := io.ReadFull(r.from, r.sealed[r.held:])
	r.held += n
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		r.last = true
	case err != nil:
		return fmt.Errorf("read encrypted data: %w", err)
	}
	length := min(r.held, snapshotChunk+tagBytes)
	r.opened, err = r.aead.Open(r.opened[:0], chunkNonce(r.counter, r.last), r.sealed[:length], nil)
	if err != nil {
		return errCorrupt
	}
	r.plain = r.opened
	r.counter++
	r.held = copy(r.sealed, r.sealed[length:r.held])
	return nil
}
