// Package voucher implements vouchers: statements, signed by the control plane, that bind a name to a key.
// They serve the purpose of a certificate at a tenth of the size, which is small enough for gossip.
//
// Vouchers are public. A copy is useless without the holder's private key, because members trust only
// messages signed with it.
//
// A control node calls [KeyOf] and [Issue], and the holder calls [Sign]. A receiver calls [Open] once, then
// [Voucher.Verify] for each message.
package voucher

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/asn1"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"time"
)

// Sizes in bytes.
const (
	// Size is the size of a voucher: expiry, key and signature.
	Size = endSize + KeySize + SignatureSize
	// KeySize is the size of a [Key].
	KeySize = 33
	// SignatureSize is the size of both holder and issuer signatures.
	SignatureSize = 64

	endSize = 4
)

// Key is a public key: a compressed P-256 point, or markEd25519 followed by an Ed25519 key. The zero Key is
// invalid.
type Key [KeySize]byte

// markEd25519 is the first byte of an Ed25519 Key. A compressed point always starts with 2 or 3.
const markEd25519 = 0xed

// KeyOf encodes a public key. It fails unless the key is ECDSA P-256 or Ed25519.
func KeyOf(public crypto.PublicKey) (Key, error) {
	switch key := public.(type) {
	case *ecdsa.PublicKey:
		if key.Curve != elliptic.P256() {
			return Key{}, errors.New("key is not on the P-256 curve")
		}
		point, err := key.Bytes()
		if err != nil {
			return Key{}, fmt.Errorf("encode key: %w", err)
		}
		// Compress the point, which is encoded as 4, x, y. The low bit of y selects one of the two points with
		// this x.
		return Key(append([]byte{2 + point[64]&1}, point[1:33]...)), nil
	case ed25519.PublicKey:
		if len(key) == ed25519.PublicKeySize {
			return Key(append([]byte{markEd25519}, key...)), nil
		}
	}
	return Key{}, fmt.Errorf("unsupported key type %T: want ECDSA P-256 or Ed25519", public)
}

func (k Key) public() (crypto.PublicKey, error) {
	if k[0] == markEd25519 {
		return ed25519.PublicKey(k[1:]), nil
	}
	x, y := elliptic.UnmarshalCompressed(elliptic.P256(), k[:])
	if x == nil {
		return nil, errors.New("invalid voucher key")
	}
	point := make([]byte, 65)
	point[0] = 4 // uncompressed
	x.FillBytes(point[1:33])
	y.FillBytes(point[33:])
	return ecdsa.ParseUncompressedPublicKey(elliptic.P256(), point)
}

// Voucher is a voucher that Open has verified.
type Voucher struct {
	// Key is the holder's public key.
	Key Key
	// Expires is the expiry time, in whole seconds.
	Expires time.Time

	public crypto.PublicKey
}

// magic is the domain separator for voucher signatures.
const magic = "pyserve voucher 1\n"

// signedMessage returns the data that the issuer signs. cluster and holder are length-prefixed.
func signedMessage(cluster, holder string, head []byte) []byte {
	out := make([]byte, 0, len(magic)+2+len(cluster)+len(holder)+len(head))
	out = append(out, magic...)
	out = append(append(out, byte(len(cluster))), cluster...)
	out = append(append(out, byte(len(holder))), holder...)
	return append(out, head...)
}

// maxName limits the cluster and holder names, whose lengths are encoded in one byte.
const maxName = 255

// Issue creates a voucher for holder in cluster. Both names must be 1 to 255 bytes long. ends is the expiry
// time, which is truncated to the second.
func Issue(issuer ed25519.PrivateKey, cluster, holder string, key Key, ends time.Time) ([]byte, error) {
	if n := len(cluster); n == 0 || n > maxName {
		return nil, fmt.Errorf("cluster name must be 1 to %d bytes, got %d", maxName, n)
	}
	if n := len(holder); n == 0 || n > maxName {
		return nil, fmt.Errorf("holder name must be 1 to %d bytes, got %d", maxName, n)
	}
	if _, err := key.public(); err != nil {
		return nil, err
	}
	seconds := ends.Unix()
	if seconds < 0 || seconds > math.MaxUint32 {
		return nil, fmt.Errorf("voucher expiry out of range: %s", ends.Format(time.DateOnly))
	}
	head := append(binary.BigEndian.AppendUint32(nil, uint32(seconds)), key[:]...)
	return append(head, ed25519.Sign(issuer, signedMessage(cluster, holder, head))...), nil
}

// Open decodes a voucher and verifies that issuer signed it for this holder and cluster. It does not check
// expiry; see [Voucher.Expired].
func Open(issuer ed25519.PublicKey, cluster, holder string, raw []byte) (Voucher, error) {
	if len(raw) != Size {
		return Voucher{}, fmt.Errorf("voucher must be %d bytes, got %d", Size, len(raw))
	}
	if len(issuer) != ed25519.PublicKeySize {
		return Voucher{}, fmt.Errorf("issuer key has %d bytes, want %d", len(issuer), ed25519.PublicKeySize)
	}
	head, signature := raw[:endSize+KeySize], raw[endSize+KeySize:]
	if len(cluster) > maxName || len(holder) > maxName || !ed25519.Verify(issuer, signedMessage(cluster, holder, head), signature) {
		return Voucher{}, errors.New("voucher signature is not valid for this cluster and holder")
	}
	v := Voucher{Key: Key(head[endSize:]), Expires: time.Unix(int64(binary.BigEndian.Uint32(head)), 0)}
	var err error
	v.public, err = v.Key.public()
	return v, err
}

// Expired reports whether the voucher has expired.
func (v Voucher) Expired(now time.Time) bool { return now.After(v.Expires) }

// Verify reports whether the holder signed the message.
func (v Voucher) Verify(message, signature []byte) bool {
	return VerifySignature(v.public, message, signature)
}

// VerifySignature reports whether signature is a valid [Sign] signature of message by public.
func VerifySignature(public crypto.PublicKey, message, signature []byte) bool {
	if len(signature) != SignatureSize {
		return false
	}
	switch key := public.(type) {
	case ed25519.PublicKey:
		return ed25519.Verify(key, message, signature)
	case *ecdsa.PublicKey:
		digest := sha256.Sum256(message)
		r, s := new(big.Int).SetBytes(signature[:32]), new(big.Int).SetBytes(signature[32:])
		return ecdsa.Verify(key, digest[:], r, s)
	}
	return false
}

// Sign returns the holder's signature of a message, for [Voucher.Verify].
func Sign(key crypto.Signer, message []byte) ([]byte, error) {
	if _, ok := key.Public().(ed25519.PublicKey); ok {
		return key.Sign(rand.Reader, message, crypto.Hash(0))
	}
	digest := sha256.Sum256(message)
	der, err := key.Sign(rand.Reader, digest[:], crypto.SHA256)
	if err != nil {
		return nil, fmt.Errorf("cannot sign with member key: %w", err)
	}
	var parts struct{ R, S *big.Int }
	if rest, err := asn1.Unmarshal(der, &parts); err != nil || len(rest) > 0 || parts.R.BitLen() > 256 || parts.S.BitLen() > 256 {
		return nil, errors.New("cannot sign with member key: not a P-256 key")
	}
	out := make([]byte, SignatureSize)
	parts.R.FillBytes(out[:32])
	parts.S.FillBytes(out[32:])
	return out, nil
}
