package acme

import (
	"log/slog"
	"sync/atomic"
	"time"
)

// tolerated is how far a control's clock may be off before the authority's time is used.
const tolerated = time.Minute

// clock is the time at the authority. A certificate for six days must be renewed in time also by a control whose clock is
// a day late.
type clock struct {
	local  func() time.Time
	logger *slog.Logger
	offset atomic.Int64 // to add to the local time
}

func (c *clock) now() time.Time { return c.local().Add(time.Duration(c.offset.Load())) }

// correct takes over the time of a response.
func (c *clock) correct(date time.Time) {
	offset := date.Sub(c.local())
	if offset.Abs() <= tolerated {
		offset = 0
	}
	before := time.Duration(c.offset.Swap(int64(offset)))
	if (offset-before).Abs() > tolerated && offset != 0 {
		c.logger.Warn("the clock of this control differs from the certificate authority's: correct it", "difference", -offset.Round(time.Second))
	}
}
