//go:build !linux

package tunnel

// reactors are not supported on this system.
type reactors struct{}

func (*reactors) enable() {}

func (*reactors) stop() {}

// startOnReactor returns false, so all tunnels use goroutines.
func (*Set) startOnReactor(Tunnel) (bool, error) { return false, nil }
