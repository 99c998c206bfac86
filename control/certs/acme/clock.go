package acme

import (
	"log/slog"
	"sync/atomic"
	"time"
)

// maxSkew is the maximum tolerated clock skew. Beyond it, the CA's time is used.
const maxSkew = time.Minute

// clock follows the CA's time, so that a six-day certificate is renewed in time even if the local clock is a
// day behind.
type clock struct {
	local  func() time.Time
	logger *slog.Logger
	offset atomic.Int64 // added to the local time
}

func (c *clock) now() time.Time { return c.local().Add(time.Duration(c.offset.Load())) }

// correct adjusts the clock to a response's Date header.
func (c *clock) correct(date time.Time) {
	offset := date.Sub(c.local())
	if offset.Abs() <= maxSkew {
		offset = 0
	}
	before := time.Duration(c.offset.Swap(int64(offset)))
	if (offset-before).Abs() > maxSkew && offset != 0 {
		c.logger.Warn("clock skew between this control node and the CA; check the system clock", "difference", -offset.Round(time.Second))
	}
}
