package tunnel

import (
	"net"
	"testing"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// acceptedPair returns a connection that is not registered with Go's poller, and its peer.
func acceptedPair(t *testing.T) (peer net.Conn, ours *socket.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	tcp, err := socket.NewListener(l.(*net.TCPListener))
	if err != nil {
		t.Fatal(err)
	}
	defer tcp.Close()

	if peer, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { peer.Close() })
	if ours, err = tcp.Accept(); err != nil {
		t.Fatal(err)
	}
	return peer, ours
}

func TestTunnelBorrowsDescriptors(t *testing.T) {
	s := newReactorSet(t)
	s.reactors.limit = 1
	s.reactors.forNewTunnel()
	client, near := acceptedPair(t)
	backend, far := acceptedPair(t)
	want, _ := near.Descriptor()
	before := descriptors(t)

	j := startTunnel(t, s, client, backend, near, far, nil)
	if got := int(onlyTunnel(t, s).halves[toBackend].fd); got != want {
		t.Errorf("descriptor %d, want the connection's own, %d", got, want)
	}
	near.Close() // as a drain does
	echo(t, client, backend, []byte("hello"), []byte("there"))

	client.(*net.TCPConn).CloseWrite()
	expectEOF(t, backend)
	backend.(*net.TCPConn).CloseWrite()
	expectEOF(t, client)
	if err := <-j.done; err != nil {
		t.Error(err)
	}
	if after := descriptors(t); after != before-2 {
		t.Errorf("%d descriptors, want %d", after, before-2)
	}
}

func TestBorrowedDescriptorsAreReturnedAfterFailedRegister(t *testing.T) {
	s, r := newManualReactor(t)
	r.poll.Close()
	client, near := acceptedPair(t)
	backend, far := acceptedPair(t)

	j := startTunnel(t, s, client, backend, near, far, nil)
	echo(t, client, backend, []byte("hello"), []byte("there"))
	client.Close()
	backend.Close()
	if err := <-j.done; err != nil {
		t.Error(err)
	}
}

func TestBorrowedDescriptorOutlivesClose(t *testing.T) {
	peer, ours := acceptedPair(t)
	fd, err := takeSocket(ours)
	if err != nil {
		t.Fatal(err)
	}
	ours.Close()
	if _, errno := socket.Write(uintptr(fd), []byte("x")); errno != 0 {
		t.Fatal(errno)
	}
	expect(t, peer, "data", []byte("x"))

	returnSocket(ours, fd)
	expectEOF(t, peer)
}

func TestNonBlockingCallbackRunsOnReactor(t *testing.T) {
	s, r := newManualReactor(t)
	client, near := acceptedPair(t)
	backend, far := acceptedPair(t)
	ended := false // the race detector reports a call on another goroutine
	err := s.Start(Tunnel{Client: near, Backend: far, Ended: func(Summary) { ended = true }, EndedNeverBlocks: true})
	if err != nil {
		t.Fatal(err)
	}

	client.Close()
	backend.Close()
	for r.slots[0].tunnel != nil {
		r.round()
	}
	if !ended {
		t.Error("the round that closed the tunnel did not call Ended")
	}
}
