// Package socket reads and writes TCP connections with raw system calls that bypass the Go scheduler.
//
// The runtime notifies its scheduler of every system call in case it blocks, which is pure overhead for
// non-blocking sockets; see ../DESIGN.md. Package net still handles deadlines, waiting and closing. On
// systems other than Linux, a [Conn] uses package net for everything.
package socket
