package fleet

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"testing"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// An older node learns a new release key only with a new certificate. A hash that matches no CA forces it to
// renew immediately.
func TestOlderNodeThatMissedTheReleaseKeyRenews(t *testing.T) {
	digest := newTarget(t, 1, map[string]string{"a": "1"}).Bundle.Digest()
	replaced := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{9}, ed25519.SeedSize))
	authority := bytes.Repeat([]byte{1}, sha256.Size)
	for name, tt := range map[string]struct {
		signedBy ed25519.PrivateKey
		learns   []byte // Hello.release_keys
		want     []byte
	}{
		"it missed the key":                   {replaced, nil, make([]byte, sha256.Size)},
		"it has the key":                      {releaseKey, nil, authority},
		"it missed the key and learns it now": {replaced, make([]byte, sha256.Size), authority},
	} {
		withFleet(t, Options{}, func(t *testing.T, f *Fleet) {
			f.SetReleaseKeys([][]byte{releaseKey.Public().(ed25519.PublicKey)})
			f.SetCAHash(authority)
			conn := fleettest.Open(f.server("n1"))
			hello := fleettest.Hello("n1", bundle.Sign(tt.signedBy, 1, 1, digest))
			hello.GetHello().ReleaseKeys = tt.learns
			conn.Send(hello)
			var sent *fleetv1.AuthorityInUse
			for sent == nil {
				sent = conn.Receive().GetAuthority()
			}
			if !bytes.Equal(sent.GetSha256(), tt.want) {
				t.Errorf("%s: the authority is %x", name, sent.GetSha256())
			}
			conn.Break()
			_ = conn.Wait()
		})
	}
}
