// Package splice copies data between TCP connections inside the kernel, through a pipe, using splice(2).
//
// It sets no timeouts. Fill and Drain each wait on a single connection, so the caller can set that
// connection's deadline before each call.
//
// The pipe pool is process-wide, like the limits on file descriptors and pipe memory. When all 128 pipes are
// in use, and always on systems other than Linux, Start returns [ErrUnavailable] and the caller copies the
// data itself.
//
// Call [Start], then repeatedly Fill and Drain until Held is 0, and finally Stop. Call [CloseIdle] at
// shutdown.
package splice

import "errors"

// ErrUnavailable means that the caller must copy the data itself: the system does not support splice(2) for
// these sockets, or all pipes are in use. No data was lost.
var ErrUnavailable = errors.New("splice is not available")
