package http2

import (
	"encoding/binary"
	"errors"
	"time"
)

// The functions below handle incoming frames. The caller holds mu.

func (c *endpoint) handleData(h frameHeader, payload []byte) error {
	s, err := c.stream(h.stream)
	if err != nil {
		return err
	}
	if c.received += int64(h.length); c.received > connectionWindow/2 {
		c.writer.out = appendWindowUpdate(c.writer.out, 0, uint32(c.received))
		c.received = 0
		c.flush()
	}
	data, ok := withoutPadding(h, payload)
	if !ok {
		return protocolError("invalid padding")
	}
	switch {
	case s != nil:
		s.receiveData(data, h.length, h.has(flagEndStream))
	case c.server != nil && !c.server.hasReset(h.stream):
		c.writer.out = appendReset(c.writer.out, h.stream, StreamClosed)
		c.flush()
		return c.flood.add(1)
	}
	if len(data) == 0 && !h.has(flagEndStream) {
		return c.flood.add(1)
	}
	return nil
}

const prioritySize = 5

// dependency returns the stream dependency from a priority payload. Priorities are otherwise ignored (RFC
// 9113 section 5.3.2).
func dependency(payload []byte) uint32 { return binary.BigEndian.Uint32(payload) &^ (1 << 31) }

func (c *endpoint) handlePriority(h frameHeader, payload []byte) error {
	switch {
	case h.stream == 0:
		return protocolError("PRIORITY on stream 0")
	case len(payload) != prioritySize:
		return c.resetStream(h.stream, FrameSizeError, "invalid PRIORITY length")
	case dependency(payload) == h.stream:
		return c.resetStream(h.stream, ProtocolError, "stream depends on itself")
	}
	return nil
}

// resetStream resets a stream, open or not, after a peer error.
func (c *endpoint) resetStream(id uint32, code ErrorCode, reason string) error {
	if s := c.streams[id]; s != nil {
		s.abort(code, errors.New(reason))
	} else {
		c.writer.out = appendReset(c.writer.out, id, code)
		c.flush()
	}
	return c.flood.add(resetCost)
}

func (c *endpoint) handleReset(h frameHeader, payload []byte) error {
	s, err := c.stream(h.stream)
	if err != nil {
		return err
	}
	if len(payload) != 4 {
		return &connectionError{FrameSizeError, "invalid RST_STREAM length"}
	}
	if s != nil {
		delete(c.streams, s.id)
		s.reset(ErrorCode(binary.BigEndian.Uint32(payload)))
	}
	if c.server == nil {
		return nil
	}
	return c.flood.add(resetCost)
}

func (c *endpoint) handleSettings(h frameHeader, payload []byte) error {
	switch {
	case h.stream != 0:
		return protocolError("SETTINGS on a non-zero stream")
	case len(payload)%6 != 0, h.has(flagAck) && len(payload) > 0:
		return &connectionError{FrameSizeError, "invalid SETTINGS length"}
	case h.has(flagAck):
		if c.roundTrip == 0 {
			c.roundTrip = time.Since(c.opened)
		}
		return nil
	}
	window := c.initialWindow
	for rest := payload; len(rest) > 0; rest = rest[6:] { // the last value wins (RFC 9113 section 6.5.3)
		value := binary.BigEndian.Uint32(rest[2:])
		switch binary.BigEndian.Uint16(rest) {
		case settingHeaderTableSize:
			c.smallTable = c.smallTable || value < tableSize
		case settingEnablePush:
			if value > 1 {
				return protocolError("invalid SETTINGS_ENABLE_PUSH")
			}
		case settingMaxFrameSize:
			if value < maxFrameSize || value >= 1<<24 {
				return protocolError("invalid SETTINGS_MAX_FRAME_SIZE")
			}
		case settingInitialWindowSize:
			if value > maxWindow {
				return &connectionError{FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE too large"}
			}
			window = int64(value)
		}
	}
	if err := c.changeWindows(window); err != nil {
		return err
	}
	if c.client != nil {
		c.client.receiveSettings(payload)
	}
	c.writer.out = appendFrameHeader(c.writer.out, 0, frameSettings, flagAck, 0)
	c.flush()
	return c.flood.add(settingsCost)
}

// changeWindows applies a new initial window size to all streams. Send windows may become negative (RFC 9113
// section 6.9.2).
func (c *endpoint) changeWindows(window int64) error {
	change := window - c.initialWindow
	if change == 0 {
		return nil
	}
	for _, s := range c.streams {
		if s.sendWindow += change; s.sendWindow > maxWindow {
			return &connectionError{FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE overflows a window"}
		}
		wake(s.writable)
	}
	c.initialWindow = window
	return nil
}

func (c *endpoint) handlePing(h frameHeader, payload []byte) error {
	switch {
	case h.stream != 0:
		return protocolError("PING on a non-zero stream")
	case len(payload) != 8:
		return &connectionError{FrameSizeError, "invalid PING length"}
	case h.has(flagAck):
		return nil
	}
	c.writer.out = append(appendFrameHeader(c.writer.out, 8, framePing, flagAck, 0), payload...)
	c.flush()
	return c.flood.add(1)
}

func (c *endpoint) handleGoAway(h frameHeader, payload []byte) error {
	switch {
	case h.stream != 0:
		return protocolError("GOAWAY on a non-zero stream")
	case len(payload) < 8:
		return &connectionError{FrameSizeError, "GOAWAY too short"}
	}
	if c.server != nil {
		c.server.goAway() // some clients wait for the server to close
	} else {
		c.client.receiveGoAway(binary.BigEndian.Uint32(payload)&^(1<<31), ErrorCode(binary.BigEndian.Uint32(payload[4:])))
	}
	return nil
}

func (c *endpoint) handleWindowUpdate(h frameHeader, payload []byte) error {
	if len(payload) != 4 {
		return &connectionError{FrameSizeError, "invalid WINDOW_UPDATE length"}
	}
	increment := int64(binary.BigEndian.Uint32(payload) &^ (1 << 31))
	if h.stream == 0 {
		if increment == 0 {
			return protocolError("WINDOW_UPDATE with a zero increment")
		}
		if c.sendWindow += increment; c.sendWindow > maxWindow {
			return &connectionError{FlowControlError, "WINDOW_UPDATE overflows the window"}
		}
		c.writer.wakeAll()
		return nil
	}
	s, err := c.stream(h.stream)
	switch {
	case err != nil:
		return err
	case increment == 0:
		return c.resetStream(h.stream, ProtocolError, "WINDOW_UPDATE with a zero increment")
	case s == nil:
		return nil
	}
	if s.sendWindow += increment; s.sendWindow > maxWindow {
		return c.resetStream(h.stream, FlowControlError, "WINDOW_UPDATE overflows the window")
	}
	wake(s.writable)
	return nil
}

// flood counts peer frames that consume resources without advancing any request.
type flood struct {
	count int
	since time.Time
}

const (
	// maxFlood is the per-minute limit on unproductive frames. Some frames count more than once.
	maxFlood = 10_000
	// resetCost and settingsCost are the weights of a stream reset and a SETTINGS frame when counted toward
	// maxFlood. They allow 1,000 such frames per minute.
	resetCost, settingsCost = 10, 10
)

// add adds a frame's cost to the flood count and returns an error if the count exceeds the flood limit.
func (f *flood) add(cost int) error {
	if f.count += cost; f.count <= maxFlood {
		return nil
	}
	if now := time.Now(); now.Sub(f.since) > time.Minute {
		f.count, f.since = 0, now
		return nil
	}
	return &connectionError{EnhanceYourCalm, "too many unproductive frames"}
}

// earn lowers the flood count by cost after useful work: each DATA frame, in either direction, offsets one PING,
// and each response offsets one stream reset.
func (f *flood) earn(cost int) { f.count = max(0, f.count-cost) }
