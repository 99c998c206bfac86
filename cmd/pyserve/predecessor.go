package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent"
	"github.com/pyserve/pyserve/node/agent/handover"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/proxy"
)

// Messages between a node and the process that replaces it, in this order. Tunnels may also come after "released".
const (
	messageSocket     = "socket"      // to the new process: a handedSocket with its descriptor
	messageHTTP3      = "http3"       // to the new process: a handedSocket of UDP, and where packets for the old process's connections go
	messageStopSignal = "stop-signal" // to the new process: the descriptors of a handover.StopSignal
	messageStart      = "start"       // to the new process: a handedState
	messageReady      = "ready"       // to the old process: the configuration is compiled
	messageTake       = "take"        // to the new process: accept connections
	messageTunnel     = "tunnel"      // to the new process: a proxy.TunnelRecord with the client's and the backend's descriptor
	messageReleased   = "released"    // to the new process: the gossip address and the connection to control are free
)

// handedSocket names a descriptor.
type handedSocket struct {
	Name    string `json:"name"`
	Address string `json:"address,omitempty"` // as configured
	// Listener is the name of the listener's resource; empty: an older version sent the main one.
	Listener string `json:"listener,omitempty"`
}

// clientSocket is the inherited socket of a listener.
type clientSocket struct {
	handedSocket
	file *os.File
}

// The names of handedSocket.
const (
	socketClients  = "clients"  // of the main listener
	socketListener = "listener" // of each further one
	socketAdmin    = "admin"
	socketDataDir  = "data-dir"  // the lock of the data directory
	socketOfUnit   = "activated" // each of systemd's socket unit, also those that no listener uses yet
)

// handedState is what identifies the node to control and in gossip.
type handedState struct {
	BootID string `json:"boot_id,omitempty"`
	Gossip string `json:"gossip,omitempty"` // the address listened on, with its port
}

// offerTimeout limits how long the new process waits for the old one before it serves.
const offerTimeout = 30 * time.Second

// verdictTimeout is enough for the first probe of each backend, which starts within a second and takes up to two by default.
// Control treats a node as silent after five seconds.
const verdictTimeout = 3 * time.Second

// predecessor is the process that this one replaces. Nil means that there is none: the methods then do what a normal start
// does.
type predecessor struct {
	conn       *handover.Conn
	logger     *slog.Logger
	sockets    map[string]*os.File // of the admin server and the data directory
	clients    []clientSocket
	ofUnit     []*os.File
	http3      []node.InheritedHTTP3
	stopSignal *handover.StopSignal // nil if the old process is of 0.2.0
	state      handedState
	serving    chan struct{} // closed when this process may accept connections
	node       *node.Node    // continues tunnels; set by take
	late       sync.WaitGroup
	output     sync.Once
}

// newPredecessor returns nil if this process replaces no other one. It returns when the old process has sent its sockets. If the old process
// has been killed meanwhile, this one continues with what it has.
func newPredecessor(logger *slog.Logger) (*predecessor, error) {
	conn, err := handover.Predecessor(version)
	if conn == nil || err != nil {
		return nil, err
	}
	p := &predecessor{conn: conn, logger: logger, sockets: map[string]*os.File{}, serving: make(chan struct{})}
	conn.SetDeadline(time.Now().Add(offerTimeout))
	if err := p.receive(messageStart); err != nil {
		return nil, fmt.Errorf("the process to replace sent no sockets: %w", err)
	}
	return p, nil
}

// receive handles messages up to one of the given kind, or the end of the old process.
func (p *predecessor) receive(last string) error {
	for {
		m, err := p.conn.Receive()
		if processEnded(err) {
			p.releaseOutput()
			return nil
		}
		if err != nil {
			return err
		}
		if err := p.handle(m); err != nil {
			return err
		}
		if m.Kind == last {
			return nil
		}
	}
}

// releaseOutput connects the log with the old process's standard error.
func (p *predecessor) releaseOutput() {
	p.output.Do(func() {
		if err := handover.ReleaseOutput(); err != nil {
			p.logger.Warn("the log still goes through the old process, and ends with it", "error", err)
		}
	})
}

// processEnded reports whether an error of the connection means that the other process has ended.
func processEnded(err error) bool {
	return err != nil && !errors.Is(err, os.ErrDeadlineExceeded) && !errors.Is(err, net.ErrClosed)
}

func (p *predecessor) handle(m handover.Message) error {
	switch m.Kind {
	case messageSocket:
		var s handedSocket
		if err := m.Decode(&s); err != nil || len(m.Files) != 1 {
			m.Close()
			return errors.Join(err, fmt.Errorf("message %q with %d descriptors", m.Kind, len(m.Files)))
		}
		switch s.Name {
		case socketClients, socketListener:
			p.clients = append(p.clients, clientSocket{s, m.Files[0]})
		case socketOfUnit:
			p.ofUnit = append(p.ofUnit, m.Files[0])
		default:
			p.sockets[s.Name] = m.Files[0]
		}
		return nil
	case messageHTTP3:
		return p.inheritHTTP3(m)
	case messageStopSignal:
		if len(m.Files) == 2 {
			var err error
			p.stopSignal, err = handover.InheritStopSignal(m.Files[0], m.Files[1])
			return err
		}
	case messageStart:
		return m.Decode(&p.state)
	case messageTunnel:
		if err := p.adopt(m); err != nil {
			p.logger.Warn("cannot continue a tunnel", "error", err)
		}
	}
	m.Close()
	return nil
}

// inheritHTTP3 receives the UDP socket of a listener.
func (p *predecessor) inheritHTTP3(m handover.Message) error {
	defer m.Close()
	var s handedSocket
	if err := m.Decode(&s); err != nil {
		return err
	}
	if len(m.Files) != 2 {
		return fmt.Errorf("message %q with %d descriptors", m.Kind, len(m.Files))
	}
	socket, err := net.FilePacketConn(m.Files[0])
	if err != nil {
		return fmt.Errorf("inherit a UDP socket: %w", err)
	}
	relay, err := net.FileConn(m.Files[1])
	if err != nil {
		socket.Close()
		return fmt.Errorf("inherit a UDP socket: %w", err)
	}
	p.http3 = append(p.http3, node.InheritedHTTP3{
		Listener: s.Listener, Address: s.Address,
		InheritedUDP: listener.InheritedUDP{Socket: socket.(*net.UDPConn), Relay: relay, Hold: p.serving},
	})
	return nil
}

// adopt continues a tunnel.
func (p *predecessor) adopt(m handover.Message) error {
	var record proxy.TunnelRecord
	if err := m.Decode(&record); err != nil {
		return err
	}
	if len(m.Files) != 2 {
		return fmt.Errorf("message %q with %d descriptors", m.Kind, len(m.Files))
	}
	client, err := tcpConn(m.Files[0])
	if err != nil {
		return err
	}
	backend, err := tcpConn(m.Files[1])
	if err != nil {
		client.Close()
		return err
	}
	return p.node.Adopt(record, client, backend)
}

func tcpConn(f *os.File) (*net.TCPConn, error) {
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	return c.(*net.TCPConn), nil
}

// listenerOf returns the listener of an inherited descriptor, which it closes.
func listenerOf(f *os.File) (*net.TCPListener, error) {
	defer f.Close()
	l, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("inherit a socket: %w", err)
	}
	return l.(*net.TCPListener), nil
}

// listenAdmin is listen for the address of --admin.
func (p *predecessor) listenAdmin(address string) (net.Listener, error) {
	if p == nil || p.sockets[socketAdmin] == nil {
		return listen("admin", address)
	}
	l, err := listenerOf(p.sockets[socketAdmin])
	if err != nil {
		return nil, err
	}
	return &heldListener{Listener: l, hold: p.serving, closed: make(chan struct{})}, nil
}

// listenClients returns the sockets for clients. They accept connections from the moment when this process serves.
func (p *predecessor) listenClients() (inherited []node.ListenSocket, err error) {
	if p == nil {
		return nil, nil
	}
	for _, s := range p.clients {
		l, err := listenerOf(s.file)
		if err != nil {
			return nil, err
		}
		inherited = append(inherited, node.ListenSocket{Socket: l, Listener: cmp.Or(s.Listener, config.ListenerName), Address: s.Address, Hold: p.serving})
	}
	return inherited, nil
}

// listenActivated returns the sockets of a systemd socket unit. Only the first process gets them from systemd.
func (p *predecessor) listenActivated() (sockets []*net.TCPListener, err error) {
	if p == nil {
		return activatedSockets()
	}
	for _, file := range p.ofUnit {
		l, err := listenerOf(file)
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, l)
	}
	return sockets, nil
}

// listenHTTP3 returns the UDP sockets for clients, as listenClients.
func (p *predecessor) listenHTTP3() []node.InheritedHTTP3 {
	if p == nil {
		return nil
	}
	return p.http3
}

// openDataDir takes over the lock of the data directory, or locks it.
func (p *predecessor) openDataDir(path string) (*agent.DataDir, error) {
	if p == nil || p.sockets[socketDataDir] == nil {
		return agent.OpenDataDir(path)
	}
	return agent.InheritDataDir(path, p.sockets[socketDataDir]), nil
}

func (p *predecessor) bootID() string {
	if p == nil {
		return ""
	}
	return p.state.BootID
}

// take lets this process serve instead of the old one. It returns when the old process has left control and gossip to this one.
// After an error, the old process continues.
func (p *predecessor) take(n *node.Node) error {
	if p == nil {
		return nil
	}
	if n.ListenAddress() == "" {
		return errors.New("cannot serve the configuration, so the old process continues")
	}
	p.node = n
	n.AwaitVerdicts(verdictTimeout) // meanwhile the old process serves, and knows which backends are unhealthy
	p.conn.SetDeadline(time.Now().Add(offerTimeout))
	if err := p.conn.Send(messageReady, nil); err == nil { // otherwise the old process has ended
		if err := p.receive(messageTake); err != nil {
			return fmt.Errorf("take over from the old process: %w", err)
		}
	}
	close(p.serving)
	p.conn.SetDeadline(time.Time{})
	if err := p.receive(messageReleased); err != nil {
		return fmt.Errorf("take over from the old process: %w", err)
	}
	p.releaseOutput()
	p.logger.Info("replaced the old process", "listen", n.ListenAddress())
	p.late.Go(func() {
		defer p.conn.Close()
		if err := p.receive(""); err != nil { // tunnels of requests that the old process finishes
			p.logger.Debug("no more tunnels from the old process", "reason", err)
		}
	})
	return nil
}

// stop ends the goroutine of take.
func (p *predecessor) stop(context.Context) error {
	if p != nil {
		p.conn.Close()
		p.late.Wait()
	}
	return nil
}

// tcpListener returns the socket of a listener from listenAdmin.
func tcpListener(l net.Listener) *net.TCPListener {
	if held, ok := l.(*heldListener); ok {
		l = held.Listener
	}
	return l.(*net.TCPListener)
}

// heldListener accepts no connections until hold is closed. Until then, the old process accepts them from the same socket.
type heldListener struct {
	net.Listener
	hold   <-chan struct{}
	closed chan struct{}
	once   sync.Once
}

// Accept implements net.Listener.
func (l *heldListener) Accept() (net.Conn, error) {
	select {
	case <-l.hold:
	case <-l.closed:
	}
	return l.Listener.Accept()
}

// Close implements net.Listener.
func (l *heldListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}
