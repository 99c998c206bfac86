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
	// minBufferSize is the size of the permanent buffer for connections that cannot be polled, such as TLS,
	// where waiting for data requires a Read.
	minBufferSize = 512
	// tlsRecordSize is the maximum payload of a TLS record, and thus of one Read (RFC 8446 section 5.1).
	tlsRecordSize = 16 << 10
)

// errCloseGracefully stops copyAll so that run proceeds to closeGracefully.
var errCloseGracefully = errors.New("tunnel: graceful close requested")

// copier forwards one direction. Only its goroutine reads src and writes dst, including Close frames, so the
// frame state needs no lock.
type copier struct {
	tunnel      *goroutineTunnel
	opposite    *copier
	src, dst    net.Conn
	initialData []byte             // read from src before the tunnel started
	raw         syscall.RawConn    // nil if src cannot be polled
	readFunc    func(uintptr) bool // c.tryRead, bound once
	copyFunc    func(uintptr) bool // c.copyReady, bound once
	buf         *[]byte            // pooled; nil while idle
	minBuf      []byte             // used if raw is nil
	belowTLS    *socket.Conn       // underlying socket of a TLS src, if known
	readN       int                // result of tryRead
	callbackErr error              // error from tryRead or copyReady
	largeReads  bool               // the last read was large, so the next one uses a large buffer
	frames      frameTracker
	toClient    bool

	// Written by the copier's goroutine, and read by others at any time.
	bytes, messages   atomic.Uint64
	closeForwarded    atomic.Bool // src's Close frame was forwarded
	endedWithoutClose atomic.Bool // this direction finished, so the proxy will send dst no Close frame
	awaitingClose     atomic.Bool // a Close frame was sent to dst; waiting for src's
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

// closeWrite propagates src's EOF to dst.
func (c *copier) closeWrite() {
	half, ok := c.dst.(interface{ CloseWrite() error })
	if !ok {
		// Without half-close, the only way to signal EOF is to close the connection.
		c.tunnel.close(nil)
		return
	}
	if err := half.CloseWrite(); err != nil {
		c.tunnel.close(fmt.Errorf("half-close connection to %s: %w", c.dst.RemoteAddr(), err))
	}
}

// copyAll forwards data until an error occurs. It returns io.EOF at the end of src.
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

// publishCounts makes the frame state visible to other goroutines.
func (c *copier) publishCounts() {
	if c.frames.messages != c.messages.Load() {
		c.messages.Store(c.frames.messages)
	}
	if c.frames.closed() && !c.closeForwarded.Load() {
		c.closeForwarded.Store(true)
	}
}

// read blocks until data is available and returns it. The returned slice is valid until putBuffer is called.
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

// readReceived reads any additional TLS records that are already buffered, so that one write forwards many
// short messages. MQTT clients, for example, often send one record per message.
func (c *copier) readReceived(into []byte) (n int) {
	c.belowTLS.PauseReads(true)
	defer c.belowTLS.PauseReads(false)
	for n < len(into) {
		m, err := c.src.Read(into[n:])
		n += m
		if err != nil {
			break // no more data, or the next Read repeats the error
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
