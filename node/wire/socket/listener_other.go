//go:build !linux

package socket

import "net"

// Listener accepts connections.
type Listener struct{ tcp *net.TCPListener }

// NewListener returns a Listener for tcp and takes ownership of it.
func NewListener(tcp *net.TCPListener) (*Listener, error) { return &Listener{tcp}, nil }

// TCP returns the underlying listener. The caller must not close it.
func (l *Listener) TCP() *net.TCPListener { return l.tcp }

// Close closes the socket and unblocks Accept.
func (l *Listener) Close() error { return l.tcp.Close() }

// Accept waits for a connection. After Close, the error is [net.ErrClosed].
func (l *Listener) Accept() (*Conn, error) {
	tcp, err := l.tcp.AcceptTCP()
	if err != nil {
		return nil, err
	}
	return New(tcp), nil
}
