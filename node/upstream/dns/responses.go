package dns

import (
	"encoding/binary"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// responses collects what net.Resolver reads but does not return: TTLs and additional records.
type responses struct {
	mu        sync.Mutex
	ttl       time.Duration // the lowest so far; at least 1ns once a record was seen
	addresses map[string][]netip.Addr
}

func (r *responses) lowestTTL() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ttl
}

// additional returns the addresses of a lowercase, fully qualified name from the additional sections.
func (r *responses) additional(name string) []netip.Addr {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.addresses[name]
}

// add records a response. It ignores malformed data, which net.Resolver reports.
func (r *responses) add(response []byte) {
	var m dnsmessage.Message
	if m.Unpack(response) != nil || m.RCode != dnsmessage.RCodeSuccess {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range m.Answers {
		r.lower(a.Header.TTL)
	}
	for _, a := range m.Additionals {
		var address netip.Addr
		switch body := a.Body.(type) {
		case *dnsmessage.AResource:
			address = netip.AddrFrom4(body.A)
		case *dnsmessage.AAAAResource:
			address = netip.AddrFrom16(body.AAAA)
		default:
			continue
		}
		if len(m.Questions) != 1 || m.Questions[0].Type != dnsmessage.TypeSRV {
			return
		}
		if r.addresses == nil {
			r.addresses = make(map[string][]netip.Addr)
		}
		name := strings.ToLower(a.Header.Name.String())
		r.addresses[name] = append(r.addresses[name], address)
		r.lower(a.Header.TTL)
	}
}

func (r *responses) lower(seconds uint32) {
	if ttl := max(1, time.Duration(seconds)*time.Second); r.ttl == 0 || ttl < r.ttl {
		r.ttl = ttl
	}
}

// tap returns a connection that records the responses read from conn.
func (r *responses) tap(conn net.Conn) net.Conn {
	if udp, ok := conn.(*net.UDPConn); ok { // net.Resolver selects the framing by net.PacketConn
		return packetTap{udp, r}
	}
	return &streamTap{Conn: conn, seen: r}
}

type packetTap struct {
	*net.UDPConn
	seen *responses
}

func (c packetTap) Read(b []byte) (int, error) {
	n, err := c.UDPConn.Read(b)
	c.seen.add(b[:n])
	return n, err
}

// streamTap wraps a stream connection to inspect one length-prefixed DNS response (RFC 1035 section 4.2.2).
type streamTap struct {
	net.Conn
	seen *responses
	read []byte
}

func (c *streamTap) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.read = append(c.read, b[:n]...)
	if len(c.read) >= 2 && len(c.read) == 2+int(binary.BigEndian.Uint16(c.read)) {
		c.seen.add(c.read[2:])
		c.read = nil
	}
	return n, err
}
