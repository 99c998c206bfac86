package socket

import (
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/loop"
)

// Conn is a TCP connection. Read and Write behave as in [net.TCPConn], except that errors caused by a deadline
// or by Close report the operation as "raw-read" or "raw-write", or omit the operation. Read, Write, Close and
// the deadline methods may be called concurrently, with at most one reader and one writer. RoundTrip counts as a
// read.
type Conn struct {
	tcp
	raw           syscall.RawConn // raw access to tcp
	early         *lazySocket     // same as tcp if it is registered lazily; otherwise nil
	inqEnabled    bool            // TCP_INQ is set, for ReadMore
	dialed        bool            // from Dial
	urgent        bool            // see SkipBatch
	paused        bool            // see PauseReads
	reads, writes operation
	batcher       *batch.Batcher // may be nil
	trip          *roundTrip     // nil until the first RoundTrip
}

// tcp is a *net.TCPConn or a *lazySocket.
type tcp interface {
	syscall.Conn
	Close() error
	CloseRead() error
	CloseWrite() error
	LocalAddr() net.Addr
	RemoteAddr() net.Addr
	SetDeadline(time.Time) error
	SetReadDeadline(time.Time) error
	SetWriteDeadline(time.Time) error
	SetLinger(seconds int) error
}

// operation holds the arguments and results of a RawConn callback.
type operation struct {
	callback func(fd uintptr) (done bool) // a method value, created once to avoid an allocation per call
	buf      []byte
	n        int
	errno    syscall.Errno

	more bool // set by WriteMore

	// Used only by ReadAtLeast.
	waiting bool // SO_RCVLOWAT is set
	least   int  // 0 for other reads
}

// New wraps a connection. The caller must not read from or write to tcp directly afterwards.
func New(tcp *net.TCPConn) *Conn {
	raw, _ := tcp.SyscallConn() // fails only for nil
	c := &Conn{tcp: tcp, raw: raw}
	c.reads.callback, c.writes.callback = c.onReadable, c.onWritable
	return c
}

// UseBatcher makes c batch its small writes with other connections' writes. It must not be called during a
// write. b may be nil.
func (c *Conn) UseBatcher(b *batch.Batcher) { c.batcher = b }

// SkipBatch makes the next Write or RoundTrip send its data without waiting for a batch. It must not be called during a
// write.
func (c *Conn) SkipBatch() { c.urgent = true }

// Descriptor returns the file descriptor, or false if c is closed. The descriptor is valid only until Close.
func (c *Conn) Descriptor() (int, bool) {
	if c.early != nil {
		if fd := c.early.unregisteredFD(); fd >= 0 { // unlike Control, this path does not allocate
			return fd, true
		}
	}
	var fd int
	err := c.raw.Control(func(of uintptr) { fd = int(of) })
	return fd, err == nil
}

// startBatched is like [batch.Batcher.Start]. It returns nil for a socket that is not registered with Go's
// poller, because such a socket is locked during a write and must not wait for a batch.
func (c *Conn) startBatched(fd uintptr, b []byte, short func()) *batch.Pending {
	if c.urgent || c.early != nil && c.early.polled.Load() == nil {
		c.urgent = false
		return nil
	}
	return c.batcher.Start(fd, b, short)
}

// ReadFunc calls ready immediately and then whenever data may be available, until it returns true. ready must
// not block or use the connection.
func (c *Conn) ReadFunc(ready func(fd uintptr) (done bool)) error {
	if c.early != nil {
		if done, err := c.early.try(ready, reading); done {
			return err
		}
	}
	return c.raw.Read(ready)
}

// WaitFunc is like ReadFunc, for a connection that usually blocks. ready may write to the connection and set
// deadlines, but must not close it or read from it by other means. It must drain the socket before returning
// false; see ReadMore.
func (c *Conn) WaitFunc(ready func(fd uintptr) (done bool)) error {
	if !c.inqEnabled {
		c.inqEnabled = true
		// If setting TCP_INQ fails, ReadMore always reports that more data is pending.
		c.raw.Control(func(fd uintptr) { setOption(fd, unix.IPPROTO_TCP, unix.TCP_INQ, 1) })
	}
	return c.raw.Read(ready)
}

func (c *Conn) writeFunc(ready func(fd uintptr) (done bool)) error {
	if c.early != nil {
		if done, err := c.early.try(ready, writing); done {
			return err
		}
	}
	return c.raw.Write(ready)
}

// Read implements [io.Reader].
func (c *Conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	if c.paused {
		return 0, errPaused{}
	}
	if c.task().OnLoop() {
		if r := c.do(loop.Op{In: b}); r.Done {
			return c.readResult(r.Read, r.Errno, nil)
		}
	}
	o := &c.reads
	o.buf, o.least = b, 0
	err := c.ReadFunc(o.callback)
	o.buf = nil
	return c.readResult(o.n, o.errno, err)
}

// readResult returns the result of a read. err is the error from waiting for data.
func (c *Conn) readResult(n int, errno syscall.Errno, err error) (int, error) {
	switch {
	case err != nil:
		return 0, c.waitError("raw-read", err)
	case errno != 0:
		return 0, c.opError("read", errno)
	case n == 0:
		return 0, io.EOF
	}
	return n, nil
}

// opError wraps errno as package net would.
func (c *Conn) opError(op string, errno syscall.Errno) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: os.NewSyscallError(op, errno)}
}

// waitError adds the peer's address to an error caused by a deadline or by Close on a dialed connection, as
// package net does.
func (c *Conn) waitError(op string, err error) error {
	if !c.dialed {
		return err
	}
	return &net.OpError{Op: op, Net: "tcp", Addr: c.RemoteAddr(), Err: err}
}

// Write implements [io.Writer]. It blocks until all of b is written or an error occurs.
func (c *Conn) Write(b []byte) (int, error) { return c.write(b, false) }

// WriteMore is like Write, but lets b share a packet with the next write, which must follow immediately.
func (c *Conn) WriteMore(b []byte) (int, error) { return c.write(b, true) }

func (c *Conn) write(b []byte, more bool) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	wrote := 0
	if !more && c.task().OnLoop() {
		r := c.do(loop.Op{Out: b})
		if wrote = r.Wrote; wrote == len(b) {
			return wrote, nil
		}
		if r.Errno != 0 && r.Errno != syscall.EAGAIN {
			return wrote, c.opError("write", r.Errno)
		}
	}
	o := &c.writes
	o.buf, o.n, o.more = b, wrote, more
	err := c.writeFunc(o.callback)
	o.buf = nil
	if err != nil {
		err = c.waitError("raw-write", err)
	} else if o.errno != 0 {
		err = c.opError("write", o.errno)
	}
	return o.n, err
}

func (c *Conn) onReadable(fd uintptr) (done bool) {
	o := &c.reads
	if o.least > 0 {
		return o.gather(fd)
	}
	o.n, o.errno = Read(fd, o.buf)
	return o.errno != syscall.EAGAIN
}

func (c *Conn) onWritable(fd uintptr) (done bool) {
	o := &c.writes
	for o.n < len(o.buf) {
		var n int
		if o.more {
			n, o.errno = WriteMore(fd, o.buf[o.n:])
		} else if p := c.startBatched(fd, o.buf[o.n:], nil); p != nil {
			n, o.errno = c.batcher.Wait(p)
		} else {
			n, o.errno = Write(fd, o.buf[o.n:])
		}
		if o.n += n; o.errno != 0 {
			return o.errno != syscall.EAGAIN
		}
	}
	return true
}
