package socket

// PauseReads makes Read fail at once, until it is called with false. A [crypto/tls.Conn] above the connection returns what it has already received
// meanwhile, and then a temporary error, after which it can be read again. Only the goroutine that reads may call PauseReads.
func (c *Conn) PauseReads(pause bool) { c.paused = pause }

// errPaused is a temporary [net.Error]: crypto/tls keeps an incomplete record then.
type errPaused struct{}

func (errPaused) Error() string   { return "reads are paused" }
func (errPaused) Timeout() bool   { return false }
func (errPaused) Temporary() bool { return true }
