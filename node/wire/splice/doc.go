// Package splice copies data between TCP connections inside the kernel. It uses splice(2) to move bytes from the source socket
// into a pipe, and from the pipe into the destination socket. The package owns these pipes.
//
// It does not decide when splicing is worth it, and it sets no timeouts: each call of Fill and Drain waits for one connection
// only, so the caller can set a deadline on that connection before each call.
//
// The pipes are shared by the whole process, because the limits that apply to them are: file descriptors per process and pipe
// memory per user. At most 128 pipes are open. When all are in use, Start returns [ErrUnavailable] and the caller copies the data
// itself.
//
// Order of calls: [Start]; then Fill, and Drain until Held is 0, repeatedly; Stop in any case. [CloseIdle] at shutdown. Only
// Linux has splice(2); on other systems Start always returns [ErrUnavailable].
package splice

import "errors"

// ErrUnavailable means that the caller must copy the data itself: the system does not support splice(2) for these sockets, or all
// pipes are in use. No data was lost.
var ErrUnavailable = errors.New("splice is not available")
