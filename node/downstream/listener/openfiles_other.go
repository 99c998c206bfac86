//go:build !unix

package listener

import "math"

// MaxOpenFiles returns a very large number, because this system has no limit that can be queried.
func MaxOpenFiles() int { return math.MaxInt32 }
