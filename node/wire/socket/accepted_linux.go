package socket

import (
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// accepted is an accepted socket that is registered with Go's poller only when it first blocks. A short-lived
// connection whose request has already arrived is never registered.
type accepted struct {
	remote net.TCPAddr
	ip     [16]byte // backs remote.IP

	polled atomic.Pointer[polledSocket] // nil until registered

	// mu guards the fields below and all use of fd.
	mu      sync.Mutex
	fd      int // -1 once closed or registered
	readBy  time.Time
	writeBy time.Time // deadlines until registration; zero if unset
}

// polledSocket is a socket that is registered with Go's poller.
type polledSocket struct {
	file *os.File
	raw  syscall.RawConn
}

// try calls ready once, unless the socket is registered. done is false if the caller must wait. ready must
// not wait for the peer or use the connection.
func (a *accepted) try(ready func(fd uintptr) bool, deadline *time.Time) (done bool, err error) {
	if a.polled.Load() != nil {
		return false, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.fd < 0:
		return false, nil // the wait returns the error
	case !deadline.IsZero() && !time.Now().Before(*deadline):
		return true, os.ErrDeadlineExceeded
	}
	return ready(uintptr(a.fd)), nil
}

// register registers the socket with Go's poller, if necessary.
func (a *accepted) register() (*polledSocket, error) {
	if p := a.polled.Load(); p != nil {
		return p, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.polled.Load(); p != nil {
		return p, nil
	}
	if a.fd < 0 {
		return nil, net.ErrClosed
	}
	p := &polledSocket{file: os.NewFile(uintptr(a.fd), "connection")}
	p.raw, _ = p.file.SyscallConn() // fails only for nil
	a.fd = -1
	a.polled.Store(p) // published only when complete, since it is read without mu
	// Setting the deadlines fails if the poller rejected the socket.
	return p, errors.Join(p.file.SetReadDeadline(a.readBy), p.file.SetWriteDeadline(a.writeBy))
}

// Read implements [syscall.RawConn].
func (a *accepted) Read(ready func(fd uintptr) bool) error {
	p, err := a.register()
	if err != nil {
		return err
	}
	return closedError(p.raw.Read(ready))
}

// Write implements [syscall.RawConn].
func (a *accepted) Write(ready func(fd uintptr) bool) error {
	p, err := a.register()
	if err != nil {
		return err
	}
	return closedError(p.raw.Write(ready))
}

// Control implements [syscall.RawConn]. f must not block or use the connection.
func (a *accepted) Control(f func(fd uintptr)) error {
	a.mu.Lock()
	if a.fd >= 0 {
		defer a.mu.Unlock()
		f(uintptr(a.fd))
		return nil
	}
	a.mu.Unlock()
	if p := a.polled.Load(); p != nil {
		return closedError(p.raw.Control(f))
	}
	return net.ErrClosed
}

// closedError converts package os's closed-file error to net.ErrClosed.
func closedError(err error) error {
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return net.ErrClosed
}

// SyscallConn implements [syscall.Conn].
func (a *accepted) SyscallConn() (syscall.RawConn, error) { return a, nil }

func (a *accepted) Close() error {
	a.mu.Lock()
	p, fd := a.polled.Load(), a.fd
	a.fd = -1
	a.mu.Unlock()
	switch {
	case p != nil: // do not hold mu, since Close waits for Read and Write callbacks
		return closedError(p.file.Close())
	case fd < 0:
		return net.ErrClosed
	}
	return Close(uintptr(fd))
}

func (a *accepted) SetReadDeadline(t time.Time) error {
	return a.setDeadline(&a.readBy, t, (*os.File).SetReadDeadline)
}

func (a *accepted) SetWriteDeadline(t time.Time) error {
	return a.setDeadline(&a.writeBy, t, (*os.File).SetWriteDeadline)
}

func (a *accepted) SetDeadline(t time.Time) error {
	return errors.Join(a.SetReadDeadline(t), a.SetWriteDeadline(t))
}

func (a *accepted) setDeadline(early *time.Time, t time.Time, registered func(*os.File, time.Time) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.polled.Load(); p != nil {
		return closedError(registered(p.file, t))
	}
	if a.fd < 0 {
		return net.ErrClosed
	}
	*early = t
	return nil
}

func (a *accepted) RemoteAddr() net.Addr { return &a.remote }

// LocalAddr returns an empty address if the connection is closed.
func (a *accepted) LocalAddr() net.Addr {
	local := new(net.TCPAddr)
	a.Control(func(fd uintptr) { // fails only on a closed connection
		switch s, _ := unix.Getsockname(int(fd)); s := s.(type) {
		case *unix.SockaddrInet4:
			local.IP, local.Port = s.Addr[:], s.Port
		case *unix.SockaddrInet6:
			local.IP, local.Port = s.Addr[:], s.Port
		}
	})
	return local
}

func (a *accepted) CloseRead() error  { return a.shutdown(unix.SHUT_RD) }
func (a *accepted) CloseWrite() error { return a.shutdown(unix.SHUT_WR) }

func (a *accepted) shutdown(how int) error {
	a.mu.Lock()
	if a.fd >= 0 { // unlike Control, this path does not allocate
		defer a.mu.Unlock()
		return Shutdown(uintptr(a.fd), how)
	}
	a.mu.Unlock()
	var failed error
	if err := a.Control(func(fd uintptr) { failed = Shutdown(fd, how) }); err != nil {
		return err
	}
	return failed
}

// SetLinger is like [net.TCPConn.SetLinger].
func (a *accepted) SetLinger(seconds int) error {
	linger := unix.Linger{Onoff: 1, Linger: int32(seconds)}
	if seconds < 0 {
		linger = unix.Linger{}
	}
	var failed error
	err := a.Control(func(fd uintptr) { failed = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &linger) })
	if err != nil {
		return err
	}
	return os.NewSyscallError("setsockopt", failed)
}
