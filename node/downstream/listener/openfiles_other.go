//go:build !unix

package listener

import "math"

// MaxOpenFiles returns a very large number, because the limit cannot be queried on this platform.
func MaxOpenFiles() int { return math.MaxInt32 }
