package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// stream is one direction of a connection. Its buffer is unbounded: a blocked writer holds the
// mutex of its TLS connection, and virtual time stops while another goroutine waits for a mutex.
type stream struct {
	mu            sync.Mutex // guards the fields below
	changed       *sync.Cond
	data          bytes.Buffer
	readErr       error // returned once data is empty
	writeErr      error
	readDeadline  time.Time
	writeDeadline time.Time
}

func newStream() *stream {
	s := &stream{}
	s.changed = sync.NewCond(&s.mu)
	return s
}

// update changes the stream and wakes its reader.
func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

func expired(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (s *stream) read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case expired(s.readDeadline):
			return 0, os.ErrDeadlineExceeded
		case s.data.Len() > 0 || len(p) == 0:
			return s.data.Read(p)
		case s.readErr != nil:
			return 0, s.readErr
		case s.readDeadline.IsZero():
			s.changed.Wait()
		default:
			timer := time.AfterFunc(time.Until(s.readDeadline), func() { s.update(func() {}) })
			s.changed.Wait()
			timer.Stop()
		}
	}
}

func (s *stream) write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.writeErr != nil:
		return 0, s.writeErr
	case expired(s.writeDeadline):
		return 0, os.ErrDeadlineExceeded
	}

	s.changed.Broadcast()
	return s.data.Write(p)
}

// link is a slow path that transmits the packets of its connections in turn.
type link struct {
	busy           chan struct{} // held during a transmission; a mutex would stop virtual time
	bytesPerSecond int
}

const packetBytes = 4 << 10

func (l *link) write(to *stream, p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		packet := p[written:min(len(p), written+packetBytes)]
		l.busy <- struct{}{}
		time.Sleep(time.Second * time.Duration(len(packet)) / time.Duration(l.bytesPerSecond))
		<-l.busy

		var n int
		n, err = to.write(packet)
		written += n
	}
	return written, err
}

// conn is one end of a connection.
type conn struct {
	network       *Network
	local, remote addr
	in, out       *stream
	link          *link // nil unless throttled
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.in.read(p)
	if err != nil && err != io.EOF {
		err = opError("read", c.remote, err)
	}
	return n, err
}

func (c *conn) Write(p []byte) (n int, err error) {
	if c.link != nil {
		n, err = c.link.write(c.out, p)
	} else {
		n, err = c.out.write(p)
	}
	if err != nil {
		err = opError("write", c.remote, err)
	}
	return n, err
}

// Close lets the peer read what was sent, followed by EOF.
func (c *conn) Close() error {
	c.in.update(func() {
		c.in.data.Reset()
		c.in.readErr = net.ErrClosed
		if c.in.writeErr == nil {
			c.in.writeErr = syscall.EPIPE
		}
	})
	c.out.update(func() {
		c.out.writeErr = net.ErrClosed
		if c.out.readErr == nil {
			c.out.readErr = io.EOF
		}
	})

	c.network.mu.Lock()
	defer c.network.mu.Unlock()
	delete(c.network.dialed, c)
	return nil
}

// reset discards the data in flight and fails both ends.
func (c *conn) reset() {
	for _, s := range []*stream{c.in, c.out} {
		s.update(func() {
			s.data.Reset()
			s.readErr = syscall.ECONNRESET
			s.writeErr = syscall.ECONNRESET
		})
	}
}

func (c *conn) SetDeadline(t time.Time) error {
	c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.update(func() { c.out.writeDeadline = t })
	return nil
}
