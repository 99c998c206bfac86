//go:build !linux

package tunnel

import "iter"

// Suspend yields nothing, because only reactor tunnels can be suspended.
func (s *Set) Suspend() iter.Seq[Suspended] { return func(func(Suspended) bool) {} }
