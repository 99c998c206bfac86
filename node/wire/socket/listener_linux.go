package socket

import (
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Listener accepts connections that are registered with Go's poller only when they first block. Only one
// goroutine may call Accept.
type Listener struct {
	tcp *net.TCPListener
	// file is a duplicate of the socket, since package net does not support raw reads on listeners.
	file *os.File
	raw  syscall.RawConn

	// Arguments and results of tryAccept.
	accept func(fd uintptr) (done bool) // tryAccept, bound once to avoid an allocation per call
	fd     int
	peer   unix.RawSockaddrAny
	errno  syscall.Errno
	// accepted is set if the last tryAccept returned a connection.
	accepted bool
}

// NewListener returns a Listener for tcp and, on success, takes ownership of it. Accepted connections inherit
// TCP_NODELAY.
func NewListener(tcp *net.TCPListener) (*Listener, error) {
	file, err := tcp.File()
	if err != nil {
		return nil, err
	}
	l := &Listener{tcp: tcp, file: file}
	l.accept = l.tryAccept
	l.raw, err = file.SyscallConn()
	if err == nil {
		var set error
		err = l.raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) })
		if err == nil {
			err = os.NewSyscallError("setsockopt", set)
		}
	}
	if err == nil {
		err = file.SetReadDeadline(time.Time{}) // fails if Go's poller rejected the socket
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return l, nil
}

// TCP returns the underlying listener. The caller must not close it.
func (l *Listener) TCP() *net.TCPListener { return l.tcp }

// Close closes the socket and unblocks Accept.
func (l *Listener) Close() error {
	l.file.Close() // fails only if already closed, which tcp.Close reports
	return l.tcp.Close()
}

// Accept waits for a connection. After Close, the error is [net.ErrClosed].
func (l *Listener) Accept() (*Conn, error) {
	for {
		if err := l.raw.Read(l.accept); err != nil {
			return nil, net.ErrClosed // no deadline is ever set
		}
		switch l.errno {
		case 0:
			return newLazy(l.fd, &l.peer), nil
		case syscall.EINTR, syscall.ECONNABORTED: // the client has already disconnected
		default:
			return nil, os.NewSyscallError("accept4", l.errno)
		}
	}
}

// tryAccept accepts a connection with a raw system call. If the previous call succeeded, it first polls the
// socket, because accept4 allocates a socket and a file even when the accept queue is empty.
func (l *Listener) tryAccept(fd uintptr) (done bool) {
	if l.accepted && !Readable(fd) {
		l.accepted = false
		return false
	}
	size := uint32(unix.SizeofSockaddrAny)
	n, _, errno := syscall.RawSyscall6(unix.SYS_ACCEPT4, fd, uintptr(unsafe.Pointer(&l.peer)), uintptr(unsafe.Pointer(&size)),
		unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
	l.fd, l.errno, l.accepted = int(n), errno, errno == 0
	return errno != syscall.EAGAIN
}
