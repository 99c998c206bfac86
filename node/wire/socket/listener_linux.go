package socket

import (
	"encoding/binary"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Listener accepts connections that are registered with Go's poller only when they have to wait. One goroutine may call Accept.
type Listener struct {
	tcp *net.TCPListener
	// A duplicate of the socket, since package net does not let others wait for its listeners.
	file *os.File
	raw  syscall.RawConn

	// Arguments and results of tryAccept.
	accept func(fd uintptr) (done bool) // tryAccept, bound once to avoid an allocation per call
	fd     int
	peer   unix.RawSockaddrAny
	errno  syscall.Errno
	// The last call of tryAccept returned a connection, and there may be another one.
	accepted bool
}

// NewListener returns a Listener for tcp, and owns it from then on, unless it returns an error. Accepted connections have TCP_NODELAY.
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
		err = l.raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NODELAY, 1) }) // connections inherit it
		if err == nil {
			err = os.NewSyscallError("setsockopt", set)
		}
	}
	if err == nil {
		err = file.SetReadDeadline(time.Time{}) // fails if Go's poller did not accept the socket
	}
	if err != nil {
		file.Close()
		return nil, err
	}
	return l, nil
}

// TCP returns the socket. The caller must not close it.
func (l *Listener) TCP() *net.TCPListener { return l.tcp }

// Close closes the socket and ends Accept.
func (l *Listener) Close() error {
	l.file.Close() // fails only if it is already closed, and then the next does, too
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
			return newAccepted(l.fd, &l.peer), nil
		case syscall.EINTR, syscall.ECONNABORTED: // a client that has gone already
		default:
			return nil, os.NewSyscallError("accept4", l.errno)
		}
	}
}

// tryAccept uses a raw system call, as reads do. After a connection, it asks first whether there is another one: accept4 creates a socket and a file
// before it finds none.
func (l *Listener) tryAccept(fd uintptr) (done bool) {
	if l.accepted && !isReadable(fd) {
		l.accepted = false
		return false
	}
	size := uint32(unix.SizeofSockaddrAny)
	n, _, errno := syscall.RawSyscall6(unix.SYS_ACCEPT4, fd, uintptr(unsafe.Pointer(&l.peer)), uintptr(unsafe.Pointer(&size)),
		unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
	l.fd, l.errno, l.accepted = int(n), errno, errno == 0
	return errno != syscall.EAGAIN
}

// isReadable also returns true if the kernel does not say.
func isReadable(fd uintptr) bool {
	socket, atOnce := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&socket)), 1, uintptr(unsafe.Pointer(&atOnce)), 0, 0, 0)
	return n > 0 || errno != 0
}

func newAccepted(fd int, peer *unix.RawSockaddrAny) *Conn {
	a := &accepted{fd: fd}
	a.setRemote(peer)
	c := &Conn{tcp: a, raw: a, early: a}
	c.reads.callback, c.writes.callback = c.onReadable, c.onWritable
	return c
}

func (a *accepted) setRemote(peer *unix.RawSockaddrAny) {
	port := func(p *uint16) int { return int(binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(p))[:])) }
	switch peer.Addr.Family {
	case unix.AF_INET:
		in := (*unix.RawSockaddrInet4)(unsafe.Pointer(peer))
		a.remote.IP, a.remote.Port = a.ip[:copy(a.ip[:], in.Addr[:])], port(&in.Port)
	case unix.AF_INET6:
		in := (*unix.RawSockaddrInet6)(unsafe.Pointer(peer))
		a.remote.IP, a.remote.Port = a.ip[:copy(a.ip[:], in.Addr[:])], port(&in.Port)
		if in.Scope_id != 0 {
			a.remote.Zone = strconv.FormatUint(uint64(in.Scope_id), 10)
		}
	}
}
