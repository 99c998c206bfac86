package socket

import (
	"net"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Listener accepts connections that are registered with Go's poller only when they first block.
type Listener struct {
	tcp *net.TCPListener
	// file is a duplicate of the socket, since package net does not support raw reads on listeners.
	file *os.File
	raw  syscall.RawConn
}

// NewListener returns a Listener for tcp and, on success, takes ownership of it. Accepted connections inherit
// TCP_NODELAY.
func NewListener(tcp *net.TCPListener) (*Listener, error) {
	file, err := tcp.File()
	if err != nil {
		return nil, err
	}
	l := &Listener{tcp: tcp, file: file}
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

// Close closes the socket and unblocks AcceptEach. It waits for running handlers to return.
func (l *Listener) Close() error {
	l.file.Close() // fails only if already closed, which tcp.Close reports
	return l.tcp.Close()
}

// AcceptEach waits for connections and calls handle for each, until handle returns false or an error
// occurs. After Close, the error is [net.ErrClosed]. Only one goroutine may call it at a time.
//
// It stays inside one poller callback. Package net would reset the socket's readiness state on each
// new wait, and the accept queue would have to be checked again.
func (l *Listener) AcceptEach(handle func(Accepted) (more bool)) error {
	var err error
	closed := l.raw.Read(func(fd uintptr) (done bool) {
		done, err = acceptQueued(fd, handle)
		return done
	})
	if closed != nil {
		return net.ErrClosed // no deadline is ever set
	}
	return err
}

// AcceptBacklog is like AcceptEach, but returns once the accept queue is empty. Any number of
// goroutines may call it beside AcceptEach.
func (l *Listener) AcceptBacklog(handle func(Accepted) (more bool)) error {
	var err error
	if l.raw.Control(func(fd uintptr) { _, err = acceptQueued(fd, handle) }) != nil {
		return net.ErrClosed
	}
	return err
}

// acceptQueued passes queued connections to handle. stopped is false if it has emptied the queue.
func acceptQueued(listener uintptr, handle func(Accepted) bool) (stopped bool, err error) {
	for {
		var peer unix.RawSockaddrAny
		size := uint32(unix.SizeofSockaddrAny)
		fd, _, errno := syscall.RawSyscall6(unix.SYS_ACCEPT4, listener, uintptr(unsafe.Pointer(&peer)),
			uintptr(unsafe.Pointer(&size)), unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0, 0)
		switch errno {
		case 0:
		case syscall.EAGAIN:
			return false, nil
		case syscall.EINTR, syscall.ECONNABORTED: // the client has already disconnected
			continue
		default:
			return true, os.NewSyscallError("accept4", errno)
		}

		// Poll the listener too, because accept4 allocates a socket even when the queue is empty.
		sockets := [...]unix.PollFd{
			{Fd: int32(fd), Events: unix.POLLIN},
			{Fd: int32(listener), Events: unix.POLLIN},
		}
		polled := pollAll(sockets[:])
		a := Accepted{
			Conn:     newLazy(int(fd), &peer),
			Readable: sockets[0].Revents != 0 || !polled,
			Backlog:  sockets[1].Revents != 0 || !polled,
		}
		if !handle(a) {
			return true, nil
		}
		if !a.Backlog {
			return false, nil
		}
	}
}
