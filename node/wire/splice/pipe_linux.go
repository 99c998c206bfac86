package splice

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const (
	// pipeSize is the capacity of a pipe in bytes. Each packet fragment occupies a whole page, so network data
	// fills only about a third of the capacity. A 64 KiB pipe costs 25% more CPU time; a 1 MiB pipe saves 7%,
	// but the kernel allows each user only a few pipes of that size.
	pipeSize = 256 << 10
	// minPipeSize is the kernel's default capacity. A user who exceeds fs.pipe-user-pages-soft gets pipes of
	// two pages; copying is faster than splicing through those.
	minPipeSize = 64 << 10
	// maxPipes limits the number of open pipes, so that they use at most half of the default per-user pipe
	// memory limit. A slow destination holds its pipe until the pipe is drained.
	maxPipes = 128
	// maxIdle limits the number of idle pipes.
	maxIdle = 32
)

// pipe is a kernel pipe. One goroutine uses it at a time.
type pipe struct {
	r, w int // descriptors
	size int // capacity in bytes
}

// openPipe opens a pipe, and fails if the kernel grants less than minPipeSize.
func openPipe() (*pipe, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		return nil, os.NewSyscallError("pipe2", err)
	}
	p := &pipe{r: fds[0], w: fds[1]}
	size, err := unix.FcntlInt(uintptr(p.w), unix.F_SETPIPE_SZ, pipeSize)
	if err != nil { // per-user limit exceeded; keep the kernel's size
		size, err = unix.FcntlInt(uintptr(p.w), unix.F_GETPIPE_SZ, 0)
	}
	if err == nil && size < minPipeSize {
		err = fmt.Errorf("pipe size of %d bytes is too small", size)
	}
	if err != nil {
		p.close()
		return nil, err
	}
	p.size = size
	return p, nil
}

// close closes both ends, discarding any data. Linux frees a descriptor even if close(2) fails.
func (p *pipe) close() {
	unix.Close(p.r)
	unix.Close(p.w)
}

type pool struct {
	// unsupported is set once splice(2) fails permanently, because of the kernel or a seccomp filter.
	unsupported atomic.Bool

	mu   sync.Mutex // guards the fields below; no other lock is taken while it is held
	idle []*pipe    // empty pipes; LIFO, so that their memory stays in the CPU cache
	open int        // number of open pipes, including idle ones
}

// pipes is the process-wide pool; see the package comment.
var pipes pool

// get returns an empty pipe. The error wraps ErrUnavailable.
func (l *pool) get() (*pipe, error) {
	if l.unsupported.Load() {
		return nil, ErrUnavailable
	}
	p, room := l.reserve()
	if p != nil {
		return p, nil
	}
	if !room {
		return nil, ErrUnavailable
	}
	p, err := openPipe()
	if err != nil {
		l.countClosed()
		return nil, fmt.Errorf("%w: open pipe: %w", ErrUnavailable, err)
	}
	return p, nil
}

// reserve returns an idle pipe. If there is none, p is nil and room reports whether the caller may open a new
// pipe.
func (l *pool) reserve() (p *pipe, room bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if last := len(l.idle) - 1; last >= 0 {
		p, l.idle[last] = l.idle[last], nil
		l.idle = l.idle[:last]
		return p, true
	}
	if l.open == maxPipes {
		return nil, false
	}
	l.open++
	return nil, true
}

func (l *pool) countClosed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open--
}

// put returns an empty pipe to the pool.
func (l *pool) put(p *pipe) {
	if !l.putIdle(p) {
		l.discard(p)
	}
}

func (l *pool) putIdle(p *pipe) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.idle) == maxIdle {
		return false
	}
	l.idle = append(l.idle, p)
	return true
}

// discard closes a pipe that may contain data. Reusing it would leak that data to another client.
func (l *pool) discard(p *pipe) {
	p.close()
	l.countClosed()
}

func (l *pool) closeIdle() {
	for _, p := range l.removeIdle() {
		l.discard(p)
	}
}

func (l *pool) removeIdle() []*pipe {
	l.mu.Lock()
	defer l.mu.Unlock()
	idle := l.idle
	l.idle = nil
	return idle
}

// CloseIdle closes the idle pipes. It is safe for concurrent use.
func CloseIdle() { pipes.closeIdle() }

// OpenPipes returns the number of open pipes, including up to 32 idle ones. Each uses two file descriptors.
// It may be called concurrently.
func OpenPipes() int {
	pipes.mu.Lock()
	defer pipes.mu.Unlock()
	return pipes.open
}
