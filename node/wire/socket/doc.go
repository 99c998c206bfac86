// Package socket reads and writes TCP connections with raw system calls that bypass the Go scheduler.
//
// The Go runtime notifies its scheduler of every system call, in case the call blocks. Calls on non-blocking sockets return
// within microseconds, so this costs time for no benefit. DESIGN.md has the details and the figures.
//
// The package owns neither connections nor buffers. Package net still handles deadlines, waiting and closing. On systems other
// than Linux, a [Conn] uses package net for everything.
package socket
