package socket

// Accepted is a new connection, and the state of the sockets just after it was accepted.
type Accepted struct {
	Conn     *Conn
	Readable bool // data, EOF or an error has arrived
	Backlog  bool // more connections are in the accept queue
}

// Accept waits for a connection. After Close, the error is [net.ErrClosed].
func (l *Listener) Accept() (c *Conn, err error) {
	err = l.AcceptEach(func(a Accepted) bool {
		c = a.Conn
		return false
	})
	return c, err
}
