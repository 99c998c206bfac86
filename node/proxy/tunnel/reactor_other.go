//go:build !linux

package tunnel

import "github.com/pyserve/pyserve/node/wire/batch"

// reactors is a no-op on this platform.
type reactors struct{}

func (*reactors) enable(*batch.Batcher) {}

func (*reactors) stop() {}

// startOnReactor returns false, so all tunnels use goroutines.
func (*Set) startOnReactor(Tunnel) (bool, error) { return false, nil }
