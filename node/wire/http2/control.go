package http2

import (
	"encoding/binary"
	"errors"
	"time"
)

// The functions below handle frames of one connection or stream. They are called with mu held.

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

// dependency returns the stream on which another one depends. Priorities have no effect (RFC 9113 section 5.3.2).
func dependency(payload []byte) uint32 { return binary.BigEndian.Uint32(payload) &^ (1 << 31) }

func (c *endpoint) handlePriority(h frameHeader, payload []byte) error {
	switch {
	case h.stream == 0:
		return protocolError("PRIORITY without a stream")
	case len(payload) != prioritySize:
		return c.resetStream(h.stream, FrameSizeError, "PRIORITY has another length than 5")
	case dependency(payload) == h.stream:
		return c.resetStream(h.stream, ProtocolError, "a stream depends on itself")
	}
	return nil
}

// resetStream resets a stream, open or not, because of an error of the peer.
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
		return &connectionError{FrameSizeError, "RST_STREAM has another length than 4"}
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
		return protocolError("SETTINGS of a stream")
	case len(payload)%6 != 0, h.has(flagAck) && len(payload) > 0:
		return &connectionError{FrameSizeError, "SETTINGS has an invalid length"}
	case h.has(flagAck):
		if c.roundTrip == 0 {
			c.roundTrip = time.Since(c.opened)
		}
		return nil
	}
	window := c.initialWindow
	for rest := payload; len(rest) > 0; rest = rest[6:] { // the last value counts (RFC 9113 section 6.5.3)
		value := binary.BigEndian.Uint32(rest[2:])
		switch binary.BigEndian.Uint16(rest) {
		case settingHeaderTableSize:
			c.smallTable = c.smallTable || value < tableSize
		case settingEnablePush:
			if value > 1 {
				return protocolError("SETTINGS_ENABLE_PUSH is invalid")
			}
		case settingMaxFrameSize:
			if value < maxFrameSize || value >= 1<<24 {
				return protocolError("SETTINGS_MAX_FRAME_SIZE is invalid")
			}
		case settingInitialWindowSize:
			if value > maxWindow {
				return &connectionError{FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE is too large"}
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

// changeWindows changes what the peer accepts on each stream. It may become negative (RFC 9113 section 6.9.2).
func (c *endpoint) changeWindows(window int64) error {
	change := window - c.initialWindow
	if change == 0 {
		return nil
	}
	for _, s := range c.streams {
		if s.sendWindow += change; s.sendWindow > maxWindow {
			return &connectionError{FlowControlError, "SETTINGS_INITIAL_WINDOW_SIZE makes a window too large"}
		}
		wake(s.writable)
	}
	c.initialWindow = window
	return nil
}

func (c *endpoint) handlePing(h frameHeader, payload []byte) error {
	switch {
	case h.stream != 0:
		return protocolError("PING of a stream")
	case len(payload) != 8:
		return &connectionError{FrameSizeError, "PING has another length than 8"}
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
		return protocolError("GOAWAY of a stream")
	case len(payload) < 8:
		return &connectionError{FrameSizeError, "GOAWAY is too short"}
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
		return &connectionError{FrameSizeError, "WINDOW_UPDATE has another length than 4"}
	}
	increment := int64(binary.BigEndian.Uint32(payload) &^ (1 << 31))
	if h.stream == 0 {
		if increment == 0 {
			return protocolError("WINDOW_UPDATE without an increment")
		}
		if c.sendWindow += increment; c.sendWindow > maxWindow {
			return &connectionError{FlowControlError, "WINDOW_UPDATE makes the window too large"}
		}
		c.writer.wakeAll()
		return nil
	}
	s, err := c.stream(h.stream)
	switch {
	case err != nil:
		return err
	case increment == 0:
		return c.resetStream(h.stream, ProtocolError, "WINDOW_UPDATE without an increment")
	case s == nil:
		return nil
	}
	if s.sendWindow += increment; s.sendWindow > maxWindow {
		return c.resetStream(h.stream, FlowControlError, "WINDOW_UPDATE makes the window too large")
	}
	wake(s.writable)
	return nil
}

// flood counts the frames of a peer that cost work and bring no request or response any further.
type flood struct {
	count int
	since time.Time
}

const (
	// maxFlood is how many such frames a peer may send in a minute. Some count as several.
	maxFlood = 10_000
	// resetCost and settingsCost allow 1,000 resets or SETTINGS.
	resetCost, settingsCost = 10, 10
)

// add counts a frame.
func (f *flood) add(cost int) error {
	if f.count += cost; f.count <= maxFlood {
		return nil
	}
	if now := time.Now(); now.Sub(f.since) > time.Minute {
		f.count, f.since = 0, now
		return nil
	}
	return &connectionError{EnhanceYourCalm, "too many frames without effect"}
}

// earn is called for what a connection is for: each frame with data, in either direction, makes up for a PING, and each response for a reset.
func (f *flood) earn(cost int) { f.count = max(0, f.count-cost) }
