//go:build race

package batch

import "syscall"

// announceWrites tells the race detector that subsequent reads from sockets happen after this point. Package syscall
// does so for every write, even a failed one.
func announceWrites() { syscall.Write(-1, nil) }

// announceReads tells the race detector that earlier writes to sockets happened before this point. Package syscall
// does so for every successful read, even an empty one.
func announceReads(op opcode, fd int) {
	if op == opRead {
		syscall.Read(fd, nil)
	}
}
