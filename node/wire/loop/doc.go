// Package loop serves busy connections and requests on event loops, one per processor.
//
// The code stays sequential: it runs in a [Task], a coroutine that yields for each read and write. The loop
// performs the I/O of all its tasks in batches and resumes them without Go's scheduler.
//
// A loop is only a fast path. It has no deadlines and never waits for a full send buffer. For anything else, the task
// leaves the loop and continues as an ordinary goroutine, and its sockets return to Go's poller. Nothing outside a loop
// therefore depends on it.
//
// Loops exist only on Linux. Elsewhere [New] returns nil.
package loop
