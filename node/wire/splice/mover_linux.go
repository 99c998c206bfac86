package splice

import (
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Mover transfers data from one connection to another. It holds a pipe only while data is in transit, not
// while waiting for the source. It is not safe for concurrent use, but other goroutines may close the
// connections and set their deadlines.
type Mover struct {
	src, dst syscall.RawConn
	pipe     *pipe // nil while waiting for the source
	held     int64 // bytes in the pipe

	fillFunc, drainFunc func(fd uintptr) bool // tryFill and tryDrain, bound once to avoid allocations

	// Arguments and results of tryFill and tryDrain.
	limit, n int64
	err      error
}

var movers = sync.Pool{New: func() any {
	m := new(Mover)
	m.fillFunc, m.drainFunc = m.tryFill, m.tryDrain
	return m
}}

// Start starts a transfer from src to dst. The caller must call Stop, and must have no buffered data for
// either connection. The error wraps ErrUnavailable.
func Start(dst, src syscall.Conn) (*Mover, error) {
	p, err := pipes.get() // acquire the pipe first, since this fails most often
	if err != nil {
		return nil, err
	}
	from, err := src.SyscallConn()
	if err == nil {
		var to syscall.RawConn
		if to, err = dst.SyscallConn(); err == nil {
			m := movers.Get().(*Mover)
			m.src, m.dst, m.pipe = from, to, p
			return m, nil
		}
	}
	pipes.put(p)
	return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
}

// Stop ends the transfer and discards undrained data. The Mover must not be used afterwards.
func (m *Mover) Stop() {
	switch {
	case m.pipe == nil:
	case m.held > 0:
		pipes.discard(m.pipe)
	default:
		pipes.put(m.pipe)
	}
	m.src, m.dst, m.pipe, m.held, m.err = nil, nil, nil, 0, nil
	movers.Put(m)
}

// Held returns the number of bytes buffered in the pipe.
func (m *Mover) Held() int64 { return m.held }

var errNotDrained = errors.New("splice: Fill called before the pipe was drained")

// Fill waits for data from the source and reads up to n bytes into the pipe; a negative n means no limit. It
// returns the number of bytes read, at least 1 unless n is 0. Held must be 0 before the call.
//
// The error is io.EOF at the end of the source, ErrUnavailable if no pipe is available, or a read error such
// as os.ErrDeadlineExceeded.
func (m *Mover) Fill(n int64) (int64, error) {
	if m.held > 0 {
		return 0, errNotDrained
	}
	if n == 0 {
		return 0, nil // splice(2) would return 0, which means end of file
	}
	m.limit = n
	if err := m.src.Read(m.fillFunc); err != nil {
		return 0, fmt.Errorf("splice into pipe: %w", err)
	}
	switch {
	case m.err != nil:
		return 0, m.fillError()
	case m.n == 0:
		return 0, io.EOF
	}
	m.held = m.n
	return m.n, nil
}

func (m *Mover) fillError() error {
	switch m.err {
	case unix.EINVAL, unix.ENOSYS, unix.EPERM: // ENOSYS and EPERM can come from seccomp filters
		pipes.unsupported.Store(true)
		return fmt.Errorf("%w: %w", ErrUnavailable, os.NewSyscallError("splice", m.err))
	}
	if errno, ok := m.err.(syscall.Errno); ok {
		return os.NewSyscallError("splice", errno)
	}
	return m.err
}

// tryFill reads into the pipe and returns false if the source has no data yet. The pipe is empty, so EAGAIN
// can only refer to the socket.
func (m *Mover) tryFill(fd uintptr) bool {
	if m.pipe == nil {
		if m.pipe, m.err = pipes.get(); m.err != nil {
			return true
		}
	}
	n := int64(m.pipe.size)
	if m.limit > 0 {
		n = min(n, m.limit)
	}
	if m.n, m.err = move(m.pipe.w, int(fd), n); m.err != unix.EAGAIN {
		return true
	}
	pipes.put(m.pipe)
	m.pipe = nil
	return false
}

// Drain waits until the destination is writable and performs one write. It returns the number of bytes
// written, at least 1 unless Held is 0, or a write error such as os.ErrDeadlineExceeded.
func (m *Mover) Drain() (int64, error) {
	if m.held == 0 {
		return 0, nil
	}
	if err := m.dst.Write(m.drainFunc); err != nil {
		return 0, fmt.Errorf("splice from pipe: %w", err)
	}
	switch {
	case m.err != nil:
		return 0, os.NewSyscallError("splice", m.err)
	case m.n <= 0:
		return 0, fmt.Errorf("splice from pipe holding %d bytes: %w", m.held, io.ErrNoProgress)
	}
	m.held -= m.n
	return m.n, nil
}

// tryDrain writes from the pipe and returns false if the write would block.
func (m *Mover) tryDrain(fd uintptr) bool {
	m.n, m.err = move(int(fd), m.pipe.r, m.held)
	return m.err != unix.EAGAIN
}

// move calls splice(2), retrying on EINTR. It omits SPLICE_F_MORE, which would delay the last bytes before a
// pause.
func move(dst, src int, n int64) (int64, error) {
	for {
		moved, err := unix.Splice(src, nil, dst, nil, int(n), unix.SPLICE_F_NONBLOCK|unix.SPLICE_F_MOVE)
		if err != unix.EINTR {
			return int64(moved), err
		}
	}
}
