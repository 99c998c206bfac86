// Package proxyproto reads and writes PROXY protocol headers, versions 1 and 2. A proxy sends one at the start
// of a connection to report the client's address
// (https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt).
//
// Call [Read] before reading anything else, and only for trusted proxies: any client can forge a header. The
// caller sets deadlines.
package proxyproto

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
	"strings"
)

const (
	// maxLineSize is the maximum size of a version 1 header in bytes, CRLF included.
	maxLineSize = 107
	// MaxSize is the maximum size of a version 2 header in bytes. The protocol allows 64 KiB, but in practice
	// the addresses are followed by only tens of bytes of TLVs, or by a client certificate.
	MaxSize = 8 << 10
)

// Header is a parsed PROXY protocol header.
type Header struct {
	// Source and Destination are the addresses of the client's connection to the proxy, with IPv4-mapped
	// addresses unmapped. They are the zero value for the LOCAL command (used by health checks), for the UNKNOWN
	// protocol, and for transports other than TCP over IP. The caller then uses the connection's own addresses.
	Source, Destination netip.AddrPort
}

var (
	signature  = []byte("\r\n\r\n\x00\r\nQUIT\n")
	linePrefix = []byte("PROXY ")
)

// ErrMissing reports that the connection does not begin with a PROXY protocol header.
var ErrMissing = errors.New("no PROXY protocol header")

// Read reads exactly one header from r. The error wraps ErrMissing if the data is not a PROXY protocol
// header, io.EOF if r is empty, and io.ErrUnexpectedEOF if the header is truncated.
func Read(r io.Reader) (Header, error) {
	b := make([]byte, 0, maxLineSize)
	for {
		h, need, err := parse(b)
		if err != nil || need == 0 {
			return h, err
		}
		have := len(b)
		b = append(b, make([]byte, need)...)
		if n, err := io.ReadFull(r, b[have:]); err != nil {
			if have+n > 0 && err == io.EOF {
				err = io.ErrUnexpectedEOF
			}
			return Header{}, fmt.Errorf("read PROXY protocol header: %w", err)
		}
	}
}

// parse parses the header at the start of b. need is the minimum number of missing bytes, or 0 if the header
// is complete.
func parse(b []byte) (h Header, need int, err error) {
	switch {
	case prefixMatches(b, linePrefix):
		return parseLine(b)
	case prefixMatches(b, signature):
		return parseBinary(b)
	}
	return Header{}, 0, ErrMissing
}

// prefixMatches reports whether either argument is a prefix of the other.
func prefixMatches(b, whole []byte) bool {
	n := min(len(b), len(whole))
	return bytes.Equal(b[:n], whole[:n])
}

// minLineSize is the minimum size of a version 1 header.
const minLineSize = len("PROXY UNKNOWN\r\n")

// minFieldSizes holds the minimum length of the fields after the protocol: both addresses and both ports.
var minFieldSizes = map[string][]int{"TCP4": {len("0.0.0.0"), len("0.0.0.0"), 1, 1}, "TCP6": {len("::"), len("::"), 1, 1}}

// parseLine parses a version 1 PROXY protocol header. The header has no length field, so parseLine requests only
// bytes that the line must still contain, to avoid consuming payload.
func parseLine(b []byte) (Header, int, error) {
	if len(b) < minLineSize {
		return Header{}, minLineSize - len(b), nil
	}
	end := bytes.IndexByte(b, '\n')
	switch {
	case end < 0 && len(b) >= maxLineSize:
		return Header{}, 0, fmt.Errorf("PROXY protocol header exceeds %d bytes", maxLineSize)
	case end < 0:
		return Header{}, min(missingBytes(b), maxLineSize-len(b)), nil
	case b[end-1] != '\r' || end != len(b)-1:
		return Header{}, 0, errors.New("PROXY protocol header does not end in CRLF")
	}
	h, err := parseFields(string(b[len(linePrefix) : end-1]))
	return h, 0, err
}

// missingBytes returns the minimum number of bytes needed to complete a line.
func missingBytes(b []byte) int {
	n := len("\r\n")
	if b[len(b)-1] == '\r' {
		n = len("\n")
	}
	fields := strings.Split(string(b[len(linePrefix):]), " ")
	minSizes := minFieldSizes[fields[0]]
	if len(fields) < 2 || len(fields)-2 >= len(minSizes) {
		return n
	}
	have := len(fields) - 2 // complete fields; the last one may continue
	n += max(0, minSizes[have]-len(fields[have+1]))
	for _, more := range minSizes[have+1:] {
		n += len(" ") + more
	}
	return n
}

func parseFields(line string) (h Header, err error) {
	fields := strings.Split(line, " ")
	switch {
	case fields[0] == "UNKNOWN": // the protocol requires receivers to ignore the rest of the line
		return Header{}, nil
	case minFieldSizes[fields[0]] == nil || len(fields) != 5:
		return Header{}, fmt.Errorf("malformed PROXY protocol header %q", line)
	}
	if h.Source, err = parseAddress(fields[1], fields[3], fields[0] == "TCP4"); err == nil {
		h.Destination, err = parseAddress(fields[2], fields[4], fields[0] == "TCP4")
	}
	if err != nil {
		return Header{}, fmt.Errorf("malformed PROXY protocol header %q: %w", line, err)
	}
	return h, nil
}

func parseAddress(host, port string, wantIPv4 bool) (netip.AddrPort, error) {
	a, err := netip.ParseAddr(host)
	if err != nil || a.Is4() != wantIPv4 || a.Zone() != "" {
		return netip.AddrPort{}, fmt.Errorf("invalid address %q for the declared family", host)
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || strconv.FormatUint(n, 10) != port {
		return netip.AddrPort{}, fmt.Errorf("invalid port %q", port)
	}
	return netip.AddrPortFrom(a.Unmap(), uint16(n)), nil
}

// Bytes 13 and 14 of a version 2 header: command, address family and protocol.
const (
	local, proxied                       = 0x20, 0x21
	unspecified, inet, inet6, unixSocket = 0, 1, 2, 3
	stream, datagram                     = 1, 2

	headerSize          = 16 // bytes before the addresses
	inetSize, inet6Size = 12, 36
)

// parseBinary parses a PROXY protocol version 2 header.
func parseBinary(b []byte) (Header, int, error) {
	if len(b) < headerSize {
		return Header{}, headerSize - len(b), nil
	}
	size := int(binary.BigEndian.Uint16(b[14:]))
	switch {
	case b[12] != local && b[12] != proxied:
		return Header{}, 0, fmt.Errorf("unsupported PROXY protocol version %d, command %d", b[12]>>4, b[12]&15)
	case headerSize+size > MaxSize:
		return Header{}, 0, fmt.Errorf("PROXY protocol header of %d bytes exceeds the limit of %d", headerSize+size, MaxSize)
	case len(b) < headerSize+size:
		return Header{}, headerSize + size - len(b), nil
	case b[12] == local:
		return Header{}, 0, nil
	}
	return parseAddresses(b[13]>>4, b[13]&15, b[headerSize:])
}

// parseAddresses parses the address block and ignores any TLVs after it.
func parseAddresses(family, protocol byte, b []byte) (Header, int, error) {
	size := 0
	switch {
	case family > unixSocket || protocol > datagram:
		return Header{}, 0, fmt.Errorf("unsupported PROXY protocol address family %d, protocol %d", family, protocol)
	case family == unspecified, family == unixSocket, protocol != stream:
		return Header{}, 0, nil
	case family == inet:
		size = inetSize
	case family == inet6:
		size = inet6Size
	}
	if len(b) < size {
		return Header{}, 0, fmt.Errorf("PROXY protocol header has %d bytes of addresses, want %d", len(b), size)
	}
	addrSize := (size - 4) / 2
	source, _ := netip.AddrFromSlice(b[:addrSize]) // cannot fail for 4 or 16 bytes
	destination, _ := netip.AddrFromSlice(b[addrSize : 2*addrSize])
	return Header{
		Source:      netip.AddrPortFrom(source.Unmap(), binary.BigEndian.Uint16(b[2*addrSize:])),
		Destination: netip.AddrPortFrom(destination.Unmap(), binary.BigEndian.Uint16(b[2*addrSize+2:])),
	}, 0, nil
}
