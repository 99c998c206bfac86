package socket

import (
	"encoding/binary"
	"net/netip"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// localAddress returns the address of a socket, or the zero value on error. [unix.Getsockname] would make a second
// system call and allocate.
func localAddress(fd uintptr) netip.AddrPort {
	var raw unix.RawSockaddrAny
	size := uint32(unix.SizeofSockaddrAny)
	syscall.RawSyscall(unix.SYS_GETSOCKNAME, fd, uintptr(unsafe.Pointer(&raw)), uintptr(unsafe.Pointer(&size)))
	address, _ := parseAddress(&raw)
	return address
}

// parseAddress returns the zero value unless raw is an IP address. scope is the interface index of an IPv6 address.
func parseAddress(raw *unix.RawSockaddrAny) (address netip.AddrPort, scope uint32) {
	port := func(p *uint16) uint16 { return binary.BigEndian.Uint16((*[2]byte)(unsafe.Pointer(p))[:]) }
	switch raw.Addr.Family {
	case unix.AF_INET:
		in := (*unix.RawSockaddrInet4)(unsafe.Pointer(raw))
		return netip.AddrPortFrom(netip.AddrFrom4(in.Addr), port(&in.Port)), 0
	case unix.AF_INET6:
		in := (*unix.RawSockaddrInet6)(unsafe.Pointer(raw))
		return netip.AddrPortFrom(netip.AddrFrom16(in.Addr), port(&in.Port)), in.Scope_id
	}
	return netip.AddrPort{}, 0
}

func rawAddress(a netip.AddrPort) (raw unix.RawSockaddrAny, size uintptr) {
	var port uint16 // in network byte order
	*(*[2]byte)(unsafe.Pointer(&port)) = [2]byte{byte(a.Port() >> 8), byte(a.Port())}
	if a.Addr().Is4() {
		*(*unix.RawSockaddrInet4)(unsafe.Pointer(&raw)) = unix.RawSockaddrInet4{
			Family: unix.AF_INET, Port: port, Addr: a.Addr().As4(),
		}
		return raw, unix.SizeofSockaddrInet4
	}
	*(*unix.RawSockaddrInet6)(unsafe.Pointer(&raw)) = unix.RawSockaddrInet6{
		Family: unix.AF_INET6, Port: port, Addr: a.Addr().As16(),
	}
	return raw, unix.SizeofSockaddrInet6
}
