package proxyproto

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
)

// Append appends h to b in PROXY protocol version 1 or 2 format. Without valid addresses, the header marks the
// connection as originating from the proxy itself, as for a health check.
func (h Header) Append(b []byte, version int) []byte {
	known := h.Source.IsValid() && h.Destination.IsValid()
	source, destination := h.Source.Addr().Unmap().WithZone(""), h.Destination.Addr().Unmap().WithZone("")
	name, family, size := "TCP4", byte(inet), byte(inetSize)
	if known && (source.Is6() || destination.Is6()) { // both addresses must be of the same family
		source, destination = netip.AddrFrom16(source.As16()), netip.AddrFrom16(destination.As16())
		name, family, size = "TCP6", inet6, inet6Size
	}
	switch {
	case version == 1 && !known:
		return append(b, "PROXY UNKNOWN\r\n"...)
	case version == 1:
		return fmt.Appendf(b, "PROXY %s %s %s %d %d\r\n", name, source, destination, h.Source.Port(), h.Destination.Port())
	case !known:
		return append(append(b, signature...), local, unspecified, 0, 0)
	}
	b = append(append(b, signature...), proxied, family<<4|stream, 0, size)
	b = append(append(b, source.AsSlice()...), destination.AsSlice()...)
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, h.Source.Port()), h.Destination.Port())
}

// AddrPort returns the IP address and port of a TCP or UDP address, and otherwise the zero value.
func AddrPort(a net.Addr) netip.AddrPort {
	ip, ok := a.(interface{ AddrPort() netip.AddrPort })
	if !ok {
		return netip.AddrPort{}
	}
	at := ip.AddrPort()
	return netip.AddrPortFrom(at.Addr().Unmap().WithZone(""), at.Port())
}
