//go:build !linux

package tunnel

import "iter"

// Suspend returns none: only tunnels of a reactor can be suspended.
func (s *Set) Suspend() iter.Seq[Suspended] { return func(func(Suspended) bool) {} }
