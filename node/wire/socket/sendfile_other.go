//go:build !linux

package socket

import (
	"errors"
	"os"
)

// SendFile writes head and returns [errors.ErrUnsupported].
func (c *Conn) SendFile(head []byte, _ *os.File, _, _ int64, _ *CacheState) (int64, error) {
	if _, err := c.Write(head); err != nil {
		return 0, err
	}
	return 0, errors.ErrUnsupported
}
