//go:build !linux

package socket

import "net"

// Listener accepts connections.
type Listener struct{ tcp *net.TCPListener }

// NewListener returns a Listener for tcp and takes ownership of it.
func NewListener(tcp *net.TCPListener) (*Listener, error) { return &Listener{tcp}, nil }

// TCP returns the underlying listener. The caller must not close it.
func (l *Listener) TCP() *net.TCPListener { return l.tcp }

// Close closes the socket and unblocks AcceptEach.
func (l *Listener) Close() error { return l.tcp.Close() }

// AcceptEach waits for connections and calls handle for each, until handle returns false or an error
// occurs. After Close, the error is [net.ErrClosed].
func (l *Listener) AcceptEach(handle func(Accepted) (more bool)) error {
	for {
		tcp, err := l.tcp.AcceptTCP()
		if err != nil || !handle(Accepted{Conn: New(tcp)}) {
			return err
		}
	}
}

// AcceptBacklog does nothing on this system, which never reports a backlog.
func (l *Listener) AcceptBacklog(func(Accepted) (more bool)) error { return nil }
