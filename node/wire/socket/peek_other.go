//go:build !unix

package socket

import "errors"

// Peek is not supported on this system.
func (c *Conn) Peek(b []byte, least int) (int, error) { return 0, errors.ErrUnsupported }
