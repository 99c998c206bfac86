package socket

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/loop"
)

// lazySocket is a socket that is registered with Go's poller only when it first blocks. A short-lived
// connection whose request has already arrived is never registered.
type lazySocket struct {
	remote net.TCPAddr
	ip     [16]byte // backs remote.IP

	polled atomic.Pointer[polledSocket] // nil until registered
	// A socket that is not registered with Go's poller can be registered with a loop instead. looped is written under mu.
	looped atomic.Pointer[loop.Socket]
	task   atomic.Pointer[loop.Task] // see Conn.Bind

	// mu guards the fields below and all use of fd.
	mu          sync.Mutex
	fd          int           // -1 once closed or registered
	deadlines   *[2]time.Time // by direction, until registration; nil if none was set, as on most client connections
	hasDeadline [2]bool       // by direction
	closed      bool
	lent        bool // the borrower closes fd; see Conn.Lend
}

type direction int

const (
	reading direction = iota
	writing
)

// deadline returns the deadline set before registration, or the zero Time. The caller holds mu.
func (s *lazySocket) deadline(d direction) time.Time {
	if s.deadlines == nil {
		return time.Time{}
	}
	return s.deadlines[d]
}

// polledSocket is a socket that is registered with Go's poller.
type polledSocket struct {
	file *os.File
	raw  syscall.RawConn
}

// try calls ready once, unless the socket is registered with Go's poller. done is false if the caller must wait.
// ready must not wait for the peer or use the connection.
func (s *lazySocket) try(ready func(fd uintptr) bool, d direction) (done bool, err error) {
	if s.polled.Load() != nil {
		return false, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch deadline := s.deadline(d); {
	case s.fd < 0:
		return false, nil // the wait returns the error
	case !deadline.IsZero() && !time.Now().Before(deadline):
		return true, os.ErrDeadlineExceeded
	}
	return ready(uintptr(s.fd)), nil
}

// unregisteredFD returns the file descriptor, or -1 if the socket is closed or has been registered with the
// runtime poller.
func (s *lazySocket) unregisteredFD() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fd
}

// register registers the socket with Go's poller, if necessary.
func (s *lazySocket) register() (*polledSocket, error) {
	if p := s.polled.Load(); p != nil {
		return p, nil
	}
	s.task.Load().Leave()
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.polled.Load(); p != nil {
		return p, nil
	}
	if s.fd < 0 {
		return nil, net.ErrClosed
	}
	s.leaveLoop()
	p := &polledSocket{file: os.NewFile(uintptr(s.fd), "connection")}
	p.raw, _ = p.file.SyscallConn() // fails only for nil
	s.fd = -1
	s.polled.Store(p) // published only when complete, since it is read without mu
	// Setting the deadlines fails if the poller rejected the socket.
	return p, errors.Join(p.file.SetReadDeadline(s.deadline(reading)), p.file.SetWriteDeadline(s.deadline(writing)))
}

// Read implements [syscall.RawConn].
func (s *lazySocket) Read(ready func(fd uintptr) bool) error {
	p, err := s.register()
	if err != nil {
		return err
	}
	return closedError(p.raw.Read(ready))
}

// Write implements [syscall.RawConn].
func (s *lazySocket) Write(ready func(fd uintptr) bool) error {
	p, err := s.register()
	if err != nil {
		return err
	}
	return closedError(p.raw.Write(ready))
}

// Control implements [syscall.RawConn]. f must not block or use the connection.
func (s *lazySocket) Control(f func(fd uintptr)) error {
	s.mu.Lock()
	if s.fd >= 0 {
		defer s.mu.Unlock()
		f(uintptr(s.fd))
		return nil
	}
	p, closed := s.polled.Load(), s.closed
	s.mu.Unlock()
	switch {
	case closed:
		return net.ErrClosed
	case p.raw.Control(f) != nil: // the socket has just been closed or moved to a loop
		return s.Control(f)
	}
	return nil
}

// closedError converts package os's closed-file error to net.ErrClosed.
func closedError(err error) error {
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return net.ErrClosed
}

// SyscallConn implements [syscall.Conn].
func (s *lazySocket) SyscallConn() (syscall.RawConn, error) { return s, nil }

func (s *lazySocket) Close() error {
	s.mu.Lock()
	p, fd, lent := s.polled.Load(), s.fd, s.lent
	s.fd, s.closed = -1, true
	s.leaveLoop()
	s.mu.Unlock()
	switch {
	case p != nil: // do not hold mu, since Close waits for Read and Write callbacks
		return closedError(p.file.Close())
	case fd < 0:
		return net.ErrClosed
	case lent:
		return nil
	}
	return Close(uintptr(fd))
}

func (s *lazySocket) SetReadDeadline(t time.Time) error {
	return s.setDeadline(reading, t, (*os.File).SetReadDeadline)
}

func (s *lazySocket) SetWriteDeadline(t time.Time) error {
	return s.setDeadline(writing, t, (*os.File).SetWriteDeadline)
}

func (s *lazySocket) SetDeadline(t time.Time) error {
	return errors.Join(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *lazySocket) setDeadline(d direction, t time.Time, registered func(*os.File, time.Time) error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noteDeadline(d, t)
	if p := s.polled.Load(); p != nil {
		return closedError(registered(p.file, t))
	}
	if s.fd < 0 {
		return net.ErrClosed
	}
	if s.deadlines == nil {
		s.deadlines = new([2]time.Time)
	}
	s.deadlines[d] = t
	return nil
}

func (s *lazySocket) RemoteAddr() net.Addr { return &s.remote }

// LocalAddr returns an empty address if the connection is closed.
func (s *lazySocket) LocalAddr() net.Addr {
	var local netip.AddrPort
	s.Control(func(fd uintptr) { local = localAddress(fd) }) // fails only on a closed connection
	return net.TCPAddrFromAddrPort(local)
}

func (s *lazySocket) CloseRead() error  { return s.shutdown(unix.SHUT_RD) }
func (s *lazySocket) CloseWrite() error { return s.shutdown(unix.SHUT_WR) }

func (s *lazySocket) shutdown(how int) error {
	s.mu.Lock()
	if s.fd >= 0 { // unlike Control, this path does not allocate
		defer s.mu.Unlock()
		return Shutdown(uintptr(s.fd), how)
	}
	s.mu.Unlock()
	var failed error
	if err := s.Control(func(fd uintptr) { failed = Shutdown(fd, how) }); err != nil {
		return err
	}
	return failed
}

// SetLinger is like [net.TCPConn.SetLinger].
func (s *lazySocket) SetLinger(seconds int) error {
	linger := unix.Linger{Onoff: 1, Linger: int32(seconds)}
	if seconds < 0 {
		linger = unix.Linger{}
	}
	var failed error
	err := s.Control(func(fd uintptr) { failed = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &linger) })
	if err != nil {
		return err
	}
	return os.NewSyscallError("setsockopt", failed)
}

func newLazy(fd int, peer *unix.RawSockaddrAny) *Conn {
	s := &lazySocket{fd: fd}
	s.setRemote(peer)
	c := &Conn{tcp: s, raw: s, early: s}
	c.reads.callback, c.writes.callback = c.onReadable, c.onWritable
	return c
}

func (s *lazySocket) setRemote(peer *unix.RawSockaddrAny) {
	address, scope := parseAddress(peer)
	s.ip = address.Addr().As16()
	s.remote.IP, s.remote.Port = s.ip[len(s.ip)-address.Addr().BitLen()/8:], int(address.Port())
	if scope != 0 {
		s.remote.Zone = strconv.FormatUint(uint64(scope), 10)
	}
}
