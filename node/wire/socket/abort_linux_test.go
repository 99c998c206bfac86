package socket

import (
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// connectedPair returns both ends of a connection, and the address of the server.
func connectedPair(t *testing.T) (client, server *net.TCPConn, address netip.AddrPort) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	if server, err = l.AcceptTCP(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client, server, netip.MustParseAddrPort(l.Addr().String())
}

// powerOff makes the kernel drop every packet for a connection.
func powerOff(t *testing.T, conn *net.TCPConn) {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	dropAll := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &dropAll)
	})
	if err := errors.Join(err, controlErr); err != nil {
		t.Fatal(err)
	}
}

func TestAbortUnresponsive(t *testing.T) {
	testenv.Long(t, "waits for the kernel's retransmissions")
	dead, deadServer, deadAddress := connectedPair(t)
	other, otherServer, _ := connectedPair(t)
	slow, _, slowAddress := connectedPair(t)
	powerOff(t, deadServer)
	powerOff(t, otherServer)
	for _, conn := range []*net.TCPConn{dead, other, slow} {
		conn.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		for err := error(nil); err == nil; { // until the buffers are full
			_, err = conn.Write(make([]byte, 1<<20))
		}
	}

	peers := map[netip.AddrPort]bool{deadAddress: true, slowAddress: true}
	testenv.Poll(t, time.Minute, time.Second, "one connection is aborted", func() string {
		switch n, err := AbortUnresponsive(peers); {
		case err != nil || n > 1:
			t.Fatalf("AbortUnresponsive = %d, %v; want at most 1", n, err)
		case n == 0:
			return "none was"
		}
		return ""
	})
	dead.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := dead.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("Read from the dead peer = %v, want ECONNRESET", err)
	}
}
