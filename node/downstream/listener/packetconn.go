package listener

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv4"
)

// packetConn is a UDP socket that two processes can share during a handover. The new process reads it and
// relays packets for the old process's connections. Both write to it directly.
type packetConn struct {
	*net.UDPConn
	batch *ipv4.PacketConn
	ids   *connectionIDs
	// hold, if non-nil, delays the first read until it is closed.
	hold <-chan struct{}
	// before, if non-nil, relays packets to the previous process.
	before *relay
	// source, if non-nil, supplies packets while another process reads the socket.
	source atomic.Pointer[relaySource]

	closing   chan struct{} // closed to interrupt reads
	closeOnce sync.Once
}

func newPacketConn(udp *net.UDPConn, ids *connectionIDs) *packetConn {
	return &packetConn{UDPConn: udp, batch: ipv4.NewPacketConn(udp), ids: ids, closing: make(chan struct{})}
}

// ReadBatch reads packets. quic-go calls it instead of reading the socket itself.
func (c *packetConn) ReadBatch(packets []ipv4.Message, flags int) (n int, err error) {
	if c.hold != nil {
		select {
		case <-c.hold:
		case <-c.closing:
		}
	}
	if source := c.source.Load(); source == nil {
		n, err = c.batch.ReadBatch(packets, flags)
	} else if n, err = source.read(packets); err != nil {
		// The other process exited. An error would make quic-go close all connections, but this process may
		// yet resume reading the socket.
		select {
		case <-source.undone:
		case <-c.closing:
		}
		err = os.ErrDeadlineExceeded // quic-go ignores timeouts
	}
	if err != nil {
		for i := range packets { // quic-go inspects them despite the error
			packets[i].N, packets[i].NN = 0, 0
		}
		return 0, err
	}
	if c.before != nil {
		for i := range packets[:n] {
			if p := &packets[i]; c.ids.isForeign(p.Buffers[0][:p.N]) && c.before.pass(p) {
				p.N = 0 // quic-go ignores empty packets
			}
		}
	}
	return n, nil
}

// SetReadDeadline is called by the closing transport to interrupt the current read.
func (c *packetConn) SetReadDeadline(t time.Time) error {
	if !t.IsZero() {
		c.closeOnce.Do(func() { close(c.closing) })
	}
	if source := c.source.Load(); source != nil {
		source.conn.SetReadDeadline(t)
	}
	return c.UDPConn.SetReadDeadline(t)
}

// readFrom switches reads to conn, or back to the socket if conn is nil. The current read fails with a
// timeout, which quic-go ignores.
func (c *packetConn) readFrom(conn net.Conn) {
	if conn == nil {
		if source := c.source.Swap(nil); source != nil {
			c.UDPConn.SetReadDeadline(time.Time{})
			close(source.undone)
			source.conn.Close()
		}
		return
	}
	c.source.Store(&relaySource{conn: conn, in: bufio.NewReaderSize(conn, relayBuffer), undone: make(chan struct{})})
	c.UDPConn.SetReadDeadline(time.Unix(1, 0))
}

// Close closes the socket and any relay connections.
func (c *packetConn) Close() error {
	if c.before != nil {
		c.before.close()
	}
	if source := c.source.Load(); source != nil {
		source.conn.Close()
	}
	return c.UDPConn.Close()
}

const (
	relayBuffer = 64 << 10
	// relayQueue limits the packets queued for the old process. Excess packets are dropped, as by a full
	// socket buffer.
	relayQueue = 1024
)

// relay forwards QUIC packets to the old process during an upgrade.
type relay struct {
	conn   net.Conn
	queue  chan []byte
	ended  chan struct{} // closed when the old process exits
	stop   chan struct{}
	runner sync.WaitGroup
}

func newRelay(conn net.Conn) *relay {
	r := &relay{conn: conn, queue: make(chan []byte, relayQueue), ended: make(chan struct{}), stop: make(chan struct{})}
	r.runner.Go(r.run)
	return r
}

func (r *relay) run() {
	defer close(r.ended)
	for {
		select {
		case record := <-r.queue:
			if _, err := r.conn.Write(record); err != nil {
				return
			}
		case <-r.stop:
			return
		}
	}
}

func (r *relay) close() {
	close(r.stop)
	r.conn.Close()
	r.runner.Wait()
}

// A relay record consists of the packet size, the control message size, the client's address and port, the
// control messages and the packet.
const relayHeader = 2 + 1 + 16 + 2

// pass queues a packet for the old process. It returns false if the old process has exited, in which case
// this process responds with a stateless reset.
func (r *relay) pass(p *ipv4.Message) bool {
	select {
	case <-r.ended:
		return false
	default:
	}
	from := p.Addr.(*net.UDPAddr).AddrPort()
	record := make([]byte, relayHeader, relayHeader+p.NN+p.N)
	binary.BigEndian.PutUint16(record, uint16(p.N))
	record[2] = byte(p.NN)
	address := from.Addr().As16()
	copy(record[3:], address[:])
	binary.BigEndian.PutUint16(record[relayHeader-2:], from.Port())
	record = append(append(record, p.OOB[:p.NN]...), p.Buffers[0][:p.N]...)
	select {
	case r.queue <- record:
	default:
	}
	return true
}

// relaySource reads packets relayed by another process.
type relaySource struct {
	conn   net.Conn
	in     *bufio.Reader
	undone chan struct{} // closed when this process reads the socket again
}

// read reads one packet. After an error, the relay is unusable.
func (s *relaySource) read(packets []ipv4.Message) (int, error) {
	var header [relayHeader]byte
	if _, err := io.ReadFull(s.in, header[:]); err != nil {
		return 0, err
	}
	p := &packets[0]
	p.N, p.NN = int(binary.BigEndian.Uint16(header[:])), int(header[2])
	address := netip.AddrFrom16([16]byte(header[3:])).Unmap()
	p.Addr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(address, binary.BigEndian.Uint16(header[relayHeader-2:])))
	if _, err := io.ReadFull(s.in, p.OOB[:p.NN]); err != nil {
		return 0, err
	}
	_, err := io.ReadFull(s.in, p.Buffers[0][:p.N])
	return 1, err
}
