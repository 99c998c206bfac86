package bundle

import (
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// releaseMagic prefixes the signed data for domain separation.
const releaseMagic = "pyserve release 1\n"

// ErrSignature means that the release was not signed by the expected key.
var ErrSignature = errors.New("release not signed by this cluster's control node")

// Sign returns a signed release for a bundle digest.
func Sign(key ed25519.PrivateKey, epoch, revision uint64, digest Digest) *fleetv1.Release {
	return &fleetv1.Release{
		Epoch:     epoch,
		Revision:  revision,
		Digest:    digest[:],
		Signature: ed25519.Sign(key, signed(epoch, revision, digest)),
	}
}

// VerifyRelease returns a release's digest if one of keys signed it, and [ErrSignature] otherwise. There are
// several keys during a key rotation.
func VerifyRelease(keys [][]byte, release *fleetv1.Release) (Digest, error) {
	digest, err := ParseDigest(release.GetDigest())
	if err != nil {
		return Digest{}, err
	}
	message := signed(release.GetEpoch(), release.GetRevision(), digest)
	for _, key := range keys {
		if len(key) != ed25519.PublicKeySize {
			return Digest{}, fmt.Errorf("release key must be %d bytes, got %d", ed25519.PublicKeySize, len(key))
		}
		if ed25519.Verify(key, message, release.GetSignature()) {
			return digest, nil
		}
	}
	return Digest{}, ErrSignature
}

// Verify is like [VerifyRelease], and also checks that the release is for b.
func Verify(keys [][]byte, release *fleetv1.Release, b *Bundle) error {
	digest, err := VerifyRelease(keys, release)
	if err != nil {
		return err
	}
	if digest != b.digest {
		return fmt.Errorf("bundle digest %s does not match release digest %s", b.digest.Short(), digest.Short())
	}
	return nil
}

func signed(epoch, revision uint64, digest Digest) []byte {
	out := make([]byte, 0, len(releaseMagic)+16+len(digest))
	out = append(out, releaseMagic...)
	out = binary.BigEndian.AppendUint64(out, epoch)
	out = binary.BigEndian.AppendUint64(out, revision)
	return append(out, digest[:]...)
}
