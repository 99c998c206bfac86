package tunnel

import (
	"cmp"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/node/wire/socket"
)

// startOnReactor starts t as an epollTunnel. If that is not possible, it returns false and leaves the
// connections unchanged.
func (s *Set) startOnReactor(t Tunnel) (started bool, err error) {
	client, backend := kernelSocket(t.Client), kernelSocket(t.Backend)
	if client == nil || backend == nil {
		return false, nil
	}
	r := s.reactors.forNewTunnel()
	if r == nil {
		return false, nil
	}
	e := &epollTunnel{
		tunnelInfo: tunnelInfo{owner: t.Owner, onEnded: t.Ended, webSocket: t.WebSocket}, set: s, reactor: r,
		idle: cmp.Or(t.Idle, s.idle), lastActive: time.Since(r.began), endedMayBlock: t.Ended != nil && !t.EndedNeverBlocks,
	}
	e.halves[toBackend].frames.masked = true
	if t.State != nil {
		e.restore(t.State)
	}
	if !e.takeSockets(client, backend) {
		return false, nil
	}
	s.starts.RLock()
	if successor := s.successor; successor != nil {
		s.starts.RUnlock() // successor may block for seconds
		if passOn(successor, e, t) {
			return true, nil
		}
		s.starts.RLock()
	}
	defer s.starts.RUnlock()
	r.mu.Lock()
	defer r.unlock()
	if r.register(e) != nil {
		returnSocket(client, e.halves[toBackend].fd)
		returnSocket(backend, e.halves[toClient].fd)
		return false, nil
	}
	retained, err := s.add(e)
	if err != nil {
		t.Client.Close()
		t.Backend.Close()
		r.remove(e)
		return true, err
	}
	detach(t.Client)
	e.backendSlot = detach(t.Backend)
	e.start(t, retained)
	return true, nil
}

// kernelSocket returns c's TCP connection, or nil if c cannot be used in an epollTunnel. That is the case if c
// transforms the data, or if c is tracked by package upstream and has no Detach method.
func kernelSocket(c net.Conn) syscall.Conn {
	if _, isCounted := c.(interface{ Plain() *socket.Conn }); isCounted {
		if _, canDetach := c.(interface{ Detach() io.Closer }); !canDetach {
			return nil
		}
	}
	return tcpConn(c)
}

// takeSockets gets descriptors for both sockets, so that the net.Conns can be closed. That frees their memory
// and stops Go's poller from also waking up for each message.
func (e *epollTunnel) takeSockets(client, backend syscall.Conn) bool {
	var err error
	if e.halves[toBackend].fd, err = takeSocket(client); err != nil {
		return false
	}
	if e.halves[toClient].fd, err = takeSocket(backend); err != nil {
		returnSocket(client, e.halves[toBackend].fd)
		return false
	}
	return true
}

// takeSocket returns a descriptor that stays open when tcp is closed. tcp must be closed first.
func takeSocket(tcp syscall.Conn) (int32, error) {
	if c, ok := tcp.(*socket.Conn); ok {
		if fd, ok := c.Lend(); ok {
			return int32(fd), nil
		}
	}
	return duplicateSocket(tcp)
}

// returnSocket undoes takeSocket.
func returnSocket(tcp syscall.Conn, fd int32) {
	if c, ok := tcp.(*socket.Conn); !ok || !c.Reclaim() {
		socket.Close(uintptr(fd))
	}
}

func (e *epollTunnel) closeSockets() {
	for d := range e.halves {
		socket.Close(uintptr(e.halves[d].fd))
	}
}

func duplicateSocket(tcp syscall.Conn) (int32, error) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0, err
	}
	dup := 0
	if controlErr := raw.Control(func(fd uintptr) {
		dup, err = socket.Duplicate(fd)
	}); controlErr != nil {
		return 0, controlErr
	}
	return int32(dup), err
}

// detach closes c. The connection remains open through the tunnel's descriptor. If c is a backend connection
// tracked by package upstream, it counts as open until backendSlot is closed.
func detach(c net.Conn) (backendSlot io.Closer) {
	if c, ok := c.(interface{ Detach() io.Closer }); ok {
		return c.Detach()
	}
	c.Close()
	return nil
}

// start forwards any data already received. If retained is false, it then closes the tunnel.
func (e *epollTunnel) start(t Tunnel, retained bool) {
	for d, early := range [...][]byte{t.FromClient, t.FromBackend} {
		if !e.ended && len(early) > 0 {
			e.receive(direction(d), early)
		}
	}
	switch {
	case e.ended:
	case retained: // a TCP client's first data has usually arrived, and need not wait for the reactor
		e.halves[toBackend].readable = true
		e.advance(toBackend)
	case e.webSocket:
		e.startClosing()
	default:
		e.close(ErrClosed)
	}
}
