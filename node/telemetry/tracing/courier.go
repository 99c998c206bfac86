package tracing

import (
	"context"
	"errors"
	"time"
)

// courier delivers the batches of an Exporter, one at a time. It belongs to the exporter's goroutine.
type courier struct {
	exporter *Exporter
	to       *destination
	sender   sender // to it
	held     batch  // could not be delivered yet

	pause       time.Duration
	pausedUntil time.Time
	failing     bool // a failure was logged
	lastFailure time.Time
}

// deliver sends the batch that is held, or else the next one. It reports whether that was accepted and more may be waiting.
func (c *courier) deliver(lifetime context.Context) bool {
	c.change(c.exporter.destination())
	if time.Now().Before(c.pausedUntil) {
		return false
	}
	if c.held.count == 0 {
		c.held = c.exporter.take(c.to.resource)
	}
	if c.held.count == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(lifetime, exportTimeout)
	defer cancel()
	rejected, err := c.sender.send(ctx, c.held.message)
	if err != nil {
		c.failed(err)
		return false
	}
	lost := int(min(max(rejected, 0), int64(c.held.count)))
	c.exporter.counted(c.held.count-lost, lost)
	c.held, c.pause = batch{}, 0
	if lost > 0 {
		c.report("the collector rejected some of the spans")
	} else if time.Since(c.lastFailure) > steady {
		c.failing = false
	}
	return true
}

// failed keeps the batch for later, unless the collector has refused it or does not accept it for long.
func (c *courier) failed(err error) {
	c.pause = min(max(2*c.pause, minPause), maxPause)
	c.pausedUntil = time.Now().Add(c.pause)
	if errors.Is(err, errRefused) || time.Since(c.held.taken) > maxAttempts {
		c.drop()
	}
	c.report(err.Error())
}

// report logs a failure, unless one was logged and exports have not been steady since.
func (c *courier) report(reason string) {
	c.lastFailure = time.Now()
	if !c.failing {
		c.failing = true
		c.exporter.logger.Warn("cannot export traces; pyserve_trace_spans_dropped_total counts the spans that are lost",
			"endpoint", c.to.URL.String(), "error", reason)
	}
}

// drop counts the held batch as dropped.
func (c *courier) drop() {
	c.exporter.counted(0, c.held.count)
	c.held = batch{}
}

// change closes the connections to the former collector if there is another one, which also gets the held batch. Nil: there is none.
func (c *courier) change(to *destination) {
	if to == c.to {
		return
	}
	if c.to != nil {
		c.sender.close()
		c.pause, c.pausedUntil, c.failing = 0, time.Time{}, false
	}
	if c.to = to; to != nil {
		c.sender = to.Collector.sender(c.exporter.dial)
	}
}
