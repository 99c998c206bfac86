// Package gossiptest provides an in-memory network for gossip tests, with packet loss, latency and
// partitions. Under testing/synctest, simulating a hundred members for many minutes takes about a second.
//
// memberlist's mock network cannot drop or delay packets, and blocks senders to a stopped member.
package gossiptest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/gossip"
)

// Network connects transports. All methods are safe for concurrent use.
type Network struct {
	// mu guards the fields below.
	mu      sync.Mutex
	rng     *rand.Rand
	loss    float64
	latency time.Duration
	hosts   map[string]*Transport
	// side maps each host to its partition, 0 by default, and sides counts the partitions created.
	side    map[string]int
	sides   int
	traffic Traffic
}

// Traffic counts sent data, including lost packets. Byte counts exclude IP, UDP and TCP headers.
type Traffic struct {
	Packets, PacketBytes uint64
	// Each stream counts once. StreamBytes includes both directions.
	Streams, StreamBytes uint64
}

// Since returns the traffic since an earlier reading.
func (t Traffic) Since(earlier Traffic) Traffic {
	return Traffic{
		Packets: t.Packets - earlier.Packets, PacketBytes: t.PacketBytes - earlier.PacketBytes,
		Streams: t.Streams - earlier.Streams, StreamBytes: t.StreamBytes - earlier.StreamBytes,
	}
}

// Bytes returns the total of packet and stream bytes.
func (t Traffic) Bytes() uint64 { return t.PacketBytes + t.StreamBytes }

// NewNetwork returns a network without hosts, loss or latency. The seed determines which packets are lost.
func NewNetwork(seed uint64) *Network {
	return &Network{
		rng:   rand.New(rand.NewPCG(seed, seed)),
		hosts: make(map[string]*Transport),
		side:  make(map[string]int),
	}
}

// SetLoss sets the packet loss probability, from 0 to 1. Streams are lossless.
func (n *Network) SetLoss(probability float64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.loss = probability
}

// SetLatency sets the delay for each packet and each dial.
func (n *Network) SetLatency(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.latency = d
}

// Partition isolates the given hosts, as a group, from all others. Open streams are unaffected.
func (n *Network) Partition(addresses ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.sides++
	for _, a := range addresses {
		n.side[a] = n.sides
	}
}

// Traffic returns the total traffic of all hosts.
func (n *Network) Traffic() Traffic {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.traffic
}

func (n *Network) count(add func(*Traffic)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	add(&n.traffic)
}

// Heal removes all partitions.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.side)
}

// maxQueued is a host's receive queue length. Excess packets are dropped, as with a socket buffer.
const maxQueued = 1024

// Listen adds a host at an address such as "10.0.0.1:7946".
func (n *Network) Listen(address string) (*Transport, error) {
	addr, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on %q: %w", address, err)
	}
	t := &Transport{
		network: n,
		addr:    net.UDPAddrFromAddrPort(addr),
		packets: make(chan *gossip.Packet, maxQueued),
		streams: make(chan net.Conn),
		closed:  make(chan struct{}),
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.hosts[address] != nil {
		return nil, fmt.Errorf("cannot listen on %s: address already in use", address)
	}
	n.hosts[address] = t
	return t, nil
}

// path returns the destination host, whether it is reachable from the source address, and the latency. host is
// nil if nothing listens at the destination address.
func (n *Network) path(from, to string) (host *Transport, reachable bool, latency time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.hosts[to], n.side[from] == n.side[to], n.latency
}

func (n *Network) drops() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.loss > 0 && n.rng.Float64() < n.loss
}

// Transport is one host of a Network.
type Transport struct {
	network *Network
	addr    *net.UDPAddr
	packets chan *gossip.Packet
	streams chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

var _ gossip.Transport = (*Transport)(nil)

// Address returns the host's host:port.
func (t *Transport) Address() string { return t.addr.String() }

// FinalAdvertiseAddr implements gossip.Transport.
func (t *Transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.addr.IP, t.addr.Port, nil
}

// PacketCh implements gossip.Transport.
func (t *Transport) PacketCh() <-chan *gossip.Packet { return t.packets }

// StreamCh implements gossip.Transport.
func (t *Transport) StreamCh() <-chan net.Conn { return t.streams }

// WriteTo implements gossip.Transport.
func (t *Transport) WriteTo(b []byte, address string) (time.Time, error) {
	return t.WriteToAddress(b, gossip.Address{Addr: address})
}

// WriteToAddress implements gossip.Transport. It returns no error for a lost packet.
func (t *Transport) WriteToAddress(b []byte, to gossip.Address) (time.Time, error) {
	now := time.Now()
	t.network.count(func(sent *Traffic) { sent.Packets++; sent.PacketBytes += uint64(len(b)) })
	host, reachable, latency := t.network.path(t.Address(), to.Addr)
	if host == nil || !reachable || t.network.drops() {
		return now, nil
	}
	packet := &gossip.Packet{Buf: append([]byte(nil), b...), From: t.addr}
	if latency == 0 {
		host.receive(packet)
	} else {
		time.AfterFunc(latency, func() { host.receive(packet) })
	}
	return now, nil
}

func (t *Transport) receive(p *gossip.Packet) {
	p.Timestamp = time.Now()
	select {
	case <-t.closed:
	case t.packets <- p:
	default:
	}
}

// DialTimeout implements gossip.Transport.
func (t *Transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(gossip.Address{Addr: address}, timeout)
}

// DialAddressTimeout opens a stream. It fails immediately if no host is listening, and times out if the host
// is unreachable.
func (t *Transport) DialAddressTimeout(to gossip.Address, timeout time.Duration) (net.Conn, error) {
	host, reachable, latency := t.network.path(t.Address(), to.Addr)
	if reachable && host == nil {
		return nil, errors.New("connection refused")
	}
	expired := time.NewTimer(timeout)
	defer expired.Stop()
	if !reachable {
		return nil, t.wait(timeout, errors.New("i/o timeout"))
	}
	if err := t.wait(latency, nil); err != nil {
		return nil, err
	}
	left, right := net.Pipe()
	client, server := countingConn{left, t.network}, countingConn{right, t.network}
	select {
	case host.streams <- server:
		t.network.count(func(sent *Traffic) { sent.Streams++ })
		return client, nil
	case <-host.closed:
		return nil, errors.New("connection refused")
	case <-expired.C:
		return nil, errors.New("i/o timeout")
	case <-t.closed:
		return nil, net.ErrClosed
	}
}

// countingConn is one end of a stream connection. It counts the bytes written.
type countingConn struct {
	net.Conn
	network *Network
}

// Write implements net.Conn.
func (c countingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.network.count(func(sent *Traffic) { sent.StreamBytes += uint64(n) })
	return n, err
}

// wait returns result after d, or an error as soon as the host is shut down.
func (t *Transport) wait(d time.Duration, result error) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return result
	case <-t.closed:
		return net.ErrClosed
	}
}

// Shutdown removes the host and frees its address.
func (t *Transport) Shutdown() error {
	t.once.Do(func() {
		close(t.closed)
		t.network.mu.Lock()
		defer t.network.mu.Unlock()
		delete(t.network.hosts, t.Address())
	})
	return nil
}
