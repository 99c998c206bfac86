package tunnel

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// Sizes of the pooled buffers. Most messages are short. Large transfers use large buffers to save system calls.
	smallBufferSize = 4 << 10
	largeBufferSize = 32 << 10
	// minBufferSize is the size of the permanent buffer of a connection that cannot be polled, such as TLS: waiting for data
	// requires a Read.
	minBufferSize = 512
	// tlsRecordSize is the maximum data of a TLS record, and so of a single Read (RFC 8446 section 5.1).
	tlsRecordSize = 16 << 10
)

// errCloseGracefully ends copyAll so that run continues with closeGracefully.
var errCloseGracefully = errors.New("tunnel: close gracefully")

// copier forwards one direction. Its goroutine alone reads from src and writes to dst, including Close frames. So the state of
// the frames needs no lock.
type copier struct {
	tunnel      *goroutineTunnel
	opposite    *copier
	src, dst    net.Conn
	initialData []byte             // data from src that was read before the tunnel started
	raw         syscall.RawConn    // for polling src; nil: not possible
	readFunc    func(uintptr) bool // the method value tryRead, created once
	copyFunc    func(uintptr) bool // the method value copyReady, created once
	buf         *[]byte            // from a pool; nil: none
	minBuf      []byte             // used if raw is nil
	belowTLS    *socket.Conn       // the socket of src if src uses TLS; nil: it does not, or the socket is not known
	readN       int                // result of tryRead
	callbackErr error              // error of tryRead or copyReady
	largeReads  bool               // the last read was large, so the next one uses a large buffer
	frames      frameTracker
	toClient    bool

	// Written by the copier's goroutine, and read by others at any time.
	bytes, messages   atomic.Uint64
	closeForwarded    atomic.Bool // the Close frame of src was forwarded
	endedWithoutClose atomic.Bool // dst will receive no Close frame from the proxy, because this direction has ended
	awaitingClose     atomic.Bool // a Close frame was sent to dst; waiting for that of src
}

func (c *copier) run() {
	err := c.copyAll()
	switch {
	case errors.Is(err, errCloseGracefully):
		c.closeGracefully()
	case errors.Is(err, io.EOF):
		c.endedWithoutClose.Store(true)
		c.closeWrite()
	default:
		c.endedWithoutClose.Store(true)
		if c.tunnel.closing.Load() == nil {
			c.tunnel.close(err)
		} // otherwise the other direction still has to send its Close frame
	}
	c.tunnel.copierEnded()
}

// closeWrite forwards the end of src to dst.
func (c *copier) closeWrite() {
	half, ok := c.dst.(interface{ CloseWrite() error })
	if !ok {
		// Without half-close, only closing the connection tells the peer that no more data follows.
		c.tunnel.close(nil)
		return
	}
	if err := half.CloseWrite(); err != nil {
		c.tunnel.close(fmt.Errorf("close the write side to %s: %w", c.dst.RemoteAddr(), err))
	}
}

// copyAll forwards data until src ends, which returns io.EOF, or an error occurs.
func (c *copier) copyAll() error {
	if len(c.initialData) > 0 {
		if err := c.write(c.initialData); err != nil {
			return err
		}
		c.initialData = nil
	}
	if c.raw != nil {
		return c.copyRaw()
	}
	for {
		b, err := c.read()
		if err == nil {
			c.tunnel.markActive()
			err = c.write(b)
			c.putBuffer()
		}
		if err != nil {
			return err
		}
	}
}

func (c *copier) write(b []byte) error {
	n, err := c.dst.Write(b)
	c.bytes.Add(uint64(n))
	c.tunnel.markActive()
	if err != nil {
		return fmt.Errorf("write to %s: %w", c.dst.RemoteAddr(), err)
	}
	if c.tunnel.webSocket {
		c.frames.scan(b)
		c.publishCounts()
	}
	return nil
}

// publishCounts makes the state of the frames visible to other goroutines.
func (c *copier) publishCounts() {
	if c.frames.messages != c.messages.Load() {
		c.messages.Store(c.frames.messages)
	}
	if c.frames.closed() && !c.closeForwarded.Load() {
		c.closeForwarded.Store(true)
	}
}

// read waits for data. The data is valid until putBuffer.
func (c *copier) read() ([]byte, error) {
	n, err := 0, error(nil)
	into := c.minBuf
	if c.raw != nil {
		if n, err = c.waitRead(); err == nil {
			into, c.largeReads = *c.buf, n >= smallBufferSize
		}
	} else {
		if c.largeReads {
			c.getBuffer()
			into = *c.buf
		}
		n, err = c.src.Read(into)
		if err == nil && c.belowTLS != nil {
			n += c.readReceived(into[n:])
		}
		c.largeReads = n == len(into) || n >= tlsRecordSize
		if n > 0 {
			err = nil // the next Read returns it again
		}
	}
	if err == nil {
		return into[:n], nil
	}
	c.putBuffer()
	return nil, c.readFailure(err)
}

// readReceived reads what TLS has received together with the last record. One write then forwards many short messages, such as those of MQTT, which
// clients often send in a record each.
func (c *copier) readReceived(into []byte) (n int) {
	c.belowTLS.PauseReads(true)
	defer c.belowTLS.PauseReads(false)
	for n < len(into) {
		m, err := c.src.Read(into[n:])
		n += m
		if err != nil {
			break // either there is no more, or the next Read returns the error again
		}
	}
	return n
}

func (c *copier) readFailure(err error) error {
	switch {
	case errors.Is(err, io.EOF):
		return err
	case errors.Is(err, os.ErrDeadlineExceeded) && c.tunnel.closing.Load() != nil:
		return errCloseGracefully
	}
	return fmt.Errorf("read from %s: %w", c.src.RemoteAddr(), err)
}

func (c *copier) getBuffer() {
	pool := &c.tunnel.set.smallBuffers
	if c.largeReads {
		pool = &c.tunnel.set.largeBuffers
	}
	c.buf = pool.Get().(*[]byte)
}

func (c *copier) putBuffer() {
	if c.buf == nil {
		return
	}
	pool := &c.tunnel.set.smallBuffers
	if len(*c.buf) == largeBufferSize {
		pool = &c.tunnel.set.largeBuffers
	}
	pool.Put(c.buf)
	c.buf = nil
}
