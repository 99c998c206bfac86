package socket

import (
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Poller waits for events on any number of sockets with one goroutine (epoll(7)). Its methods may be called
// concurrently, except that only one goroutine may call Wait and Poll. After Close, they fail or do nothing.
//
// A Poller does not block a thread in the kernel: Go's own poller waits for the epoll descriptor.
type Poller struct {
	file *os.File
	raw  syscall.RawConn // raw access to file; unlike the descriptor, safe to use after Close

	// Used only by Poll.
	pollFunc func(fd uintptr) // a method value, created once to avoid an allocation per call
	events   []unix.EpollEvent
	count    int

	controlMu   sync.Mutex // guards change
	change      change
	controlFunc func(fd uintptr) // change.apply
}

// change holds the arguments and result of epoll_ctl.
type change struct {
	op, fd int
	event  unix.EpollEvent
	errno  syscall.Errno
}

// NewPoller returns an empty Poller. name appears in errors. The caller must close the Poller.
func NewPoller(name string) (*Poller, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	// Package os registers only non-blocking descriptors with Go's poller.
	if err := unix.SetNonblock(fd, true); err != nil {
		unix.Close(fd)
		return nil, os.NewSyscallError("fcntl", err)
	}
	p := &Poller{file: os.NewFile(uintptr(fd), name)}
	p.pollFunc, p.controlFunc = p.poll, p.change.apply
	p.raw, err = p.file.SyscallConn()
	if err == nil {
		err = p.file.SetReadDeadline(time.Time{}) // fails if Go's poller rejected the descriptor
	}
	if err != nil {
		p.file.Close()
		return nil, err
	}
	return p, nil
}

// Close unblocks Wait. It does not close the sockets.
func (p *Poller) Close() error { return p.file.Close() }

// Add registers a socket for the events in e; see epoll_ctl(2).
func (p *Poller) Add(fd int, e unix.EpollEvent) error { return p.control(unix.EPOLL_CTL_ADD, fd, e) }

// Modify replaces the events of a registered socket. Those that are pending are reported again.
func (p *Poller) Modify(fd int, e unix.EpollEvent) error { return p.control(unix.EPOLL_CTL_MOD, fd, e) }

// Remove unregisters a socket. Closing the socket does the same.
func (p *Poller) Remove(fd int) error { return p.control(unix.EPOLL_CTL_DEL, fd, unix.EpollEvent{}) }

func (p *Poller) control(op, fd int, e unix.EpollEvent) error {
	p.controlMu.Lock()
	defer p.controlMu.Unlock()
	c := &p.change
	c.op, c.fd, c.event = op, fd, e
	if err := p.raw.Control(p.controlFunc); err != nil {
		return err
	}
	return syscallError("epoll_ctl", c.errno)
}

func (c *change) apply(poll uintptr) {
	_, _, c.errno = syscall.RawSyscall6(unix.SYS_EPOLL_CTL,
		poll, uintptr(c.op), uintptr(c.fd), uintptr(unsafe.Pointer(&c.event)), 0, 0)
}

// Wait calls turn immediately and after each new event, until turn returns true. Before returning false, turn
// must call Poll until Poll no longer fills its slice, or events may be missed. Wait fails when the deadline
// expires or after Close.
func (p *Poller) Wait(turn func(uintptr) (done bool)) error { return p.raw.Read(turn) }

// SetDeadline sets the deadline for current and future Wait calls.
func (p *Poller) SetDeadline(t time.Time) error { return p.file.SetReadDeadline(t) }

// Poll fills events with pending events and returns their number, without blocking. It returns 0 after Close.
func (p *Poller) Poll(events []unix.EpollEvent) int {
	p.events, p.count = events, 0
	p.raw.Control(p.pollFunc) // fails only after Close
	p.events = nil
	return p.count
}

// poll fetches the ready events without blocking. It uses a raw system call, because the wrapper in
// golang.org/x/sys/unix notifies the Go scheduler.
func (p *Poller) poll(fd uintptr) {
	n, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_PWAIT,
		fd, uintptr(unsafe.Pointer(unsafe.SliceData(p.events))), uintptr(len(p.events)), 0, 0, 0)
	if errno == 0 {
		p.count = int(n)
	}
}
