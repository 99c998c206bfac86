//go:build !linux

package tunnel

// reactors is a no-op on this platform.
type reactors struct{}

func (*reactors) enable() {}

func (*reactors) stop() {}

// startOnReactor returns false, so all tunnels use goroutines.
func (*Set) startOnReactor(Tunnel) (bool, error) { return false, nil }
