package http3conn

import (
	"bufio"
	"errors"
	"io"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"
)

// Unidirectional stream types (RFC 9114 section 6.2, RFC 9204 section 4.2). A client may open one of each,
// except push streams.
const (
	streamControl = 0x00
	streamPush    = 0x01
	streamEncoder = 0x02
	streamDecoder = 0x03
)

// Settings (RFC 9114 section 7.2.4.1, RFC 9220 section 3).
const (
	settingMaxFieldSectionSize   = 0x06
	settingEnableConnectProtocol = 0x08
)

// maxControlFrame is the maximum size in bytes of a known frame on the control stream. Unknown frames of any
// size are skipped.
const maxControlFrame = 1 << 10

// openControl opens the server's control stream and sends SETTINGS. The dynamic table capacity keeps its
// default of 0.
func (c *conn) openControl() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	control, err := c.quic.OpenUniStream()
	if err != nil {
		return &connError{codeStreamCreationError, "cannot open control stream"}
	}
	c.control = control
	settings := quicvarint.Append(nil, settingMaxFieldSectionSize)
	settings = quicvarint.Append(settings, maxFieldSection)
	settings = quicvarint.Append(quicvarint.Append(settings, settingEnableConnectProtocol), 1)
	out := quicvarint.Append(nil, streamControl)
	_, err = control.Write(append(appendFrameHeader(out, frameSettings, len(settings)), settings...))
	if c.leaving {
		c.sendGoAway(lastStream)
	}
	return err
}

// sendGoAway sends GOAWAY with the given stream ID (RFC 9114 section 5.2). The write is buffered and fails
// only on a closed connection. If the control stream is not open yet, openControl sends the frame. The caller
// holds mu.
func (c *conn) sendGoAway(from quic.StreamID) {
	if c.control == nil {
		return
	}
	id := quicvarint.Append(nil, uint64(from))
	c.control.Write(append(appendFrameHeader(nil, frameGoAway, len(id)), id...))
}

// acceptUni serves the client's unidirectional streams until the connection closes.
func (c *conn) acceptUni() {
	for {
		stream, err := c.quic.AcceptUniStream(c.quic.Context())
		if err != nil {
			return
		}
		c.running.Go(func() { c.fail(c.readUni(stream)) })
	}
}

func (c *conn) readUni(stream *quic.ReceiveStream) error {
	in := bufio.NewReaderSize(stream, 64)
	kind, err := quicvarint.Read(in)
	if err != nil {
		return nil // a stream may end before its type (RFC 9114 section 6.2)
	}
	switch kind {
	case streamControl, streamEncoder, streamDecoder:
	case streamPush:
		return &connError{codeStreamCreationError, "push stream from client"}
	default:
		stream.CancelRead(codeStreamCreationError)
		return c.countIdle()
	}
	if c.hasStream(kind) {
		return &connError{codeStreamCreationError, "duplicate control or QPACK stream"}
	}
	switch kind {
	case streamControl:
		err = c.readControl(&frames{in: in})
	case streamEncoder:
		err = c.readEncoder(in)
	case streamDecoder:
		err = c.readDecoder(in)
	}
	var reset *quic.StreamError
	if err == io.EOF || errors.As(err, &reset) {
		return &connError{codeClosedCriticalStream, "control or QPACK stream closed"}
	}
	return err
}

// hasStream records a unidirectional stream of the given type and reports whether the client had already opened
// a stream of that type.
func (c *conn) hasStream(kind uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	had := c.opened[kind]
	c.opened[kind] = true
	return had
}

// countIdle counts a non-request frame or stream toward the flood limit.
func (c *conn) countIdle() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.flood.add()
}

// readControl validates the client's control stream. None of its frames affect the server.
func (c *conn) readControl(f *frames) error {
	push := uint64(0) // the client's MAX_PUSH_ID
	for first := true; ; first = false {
		if err := f.next(); err != nil {
			return err
		}
		if first != (f.kind == frameSettings) {
			if first {
				return &connError{codeMissingSettings, "control stream must begin with SETTINGS"}
			}
			return &connError{codeFrameUnexpected, "duplicate SETTINGS frame"}
		}
		switch f.kind {
		case frameData, frameHeaders, framePushPromise:
			return &connError{codeFrameUnexpected, "request frame on control stream"}
		case frameCancelPush:
			return &connError{codeIDError, "CANCEL_PUSH without a push"}
		case frameSettings, frameGoAway, frameMaxPushID:
			payload, err := readControlFrame(f)
			if err == nil {
				err = checkControlFrame(f.kind, payload, &push)
			}
			if err != nil {
				return err
			}
		default:
			if isReserved(f.kind) {
				return &connError{codeFrameUnexpected, "reserved HTTP/2 frame type"}
			}
			if err := f.skip(); err != nil {
				return err
			}
		}
		if err := c.countIdle(); err != nil {
			return err
		}
	}
}

func readControlFrame(f *frames) ([]byte, error) {
	if f.left > maxControlFrame {
		return nil, &connError{codeExcessiveLoad, "control frame too large"}
	}
	payload := make([]byte, f.left)
	_, err := io.ReadFull(f, payload)
	return payload, err
}

// checkControlFrame validates a frame that is otherwise ignored. push is the last MAX_PUSH_ID, which must not
// decrease.
func checkControlFrame(kind uint64, payload []byte, push *uint64) error {
	if kind == frameSettings {
		return checkSettings(payload)
	}
	id, n, err := quicvarint.Parse(payload)
	switch {
	case err != nil || n != len(payload):
		return &connError{codeFrameError, "invalid GOAWAY or MAX_PUSH_ID"}
	case kind == frameMaxPushID && id < *push:
		return &connError{codeIDError, "MAX_PUSH_ID decreased"}
	case kind == frameMaxPushID:
		*push = id
	}
	return nil
}

// checkSettings rejects duplicate and HTTP/2-only settings (RFC 9114 section 7.2.4.1).
func checkSettings(payload []byte) error {
	seen := make(map[uint64]bool)
	for len(payload) > 0 {
		id, value, n := parseFrameHeader(payload) // a setting is also two varints
		switch {
		case n == 0:
			return &connError{codeFrameError, "truncated setting"}
		case seen[id], id >= 0x02 && id <= 0x05, id == settingEnableConnectProtocol && value > 1:
			return &connError{codeSettingsError, "invalid setting"}
		}
		seen[id], payload = true, payload[n:]
	}
	return nil
}

// readEncoder reads the client's encoder stream. Without a dynamic table, the only valid instruction sets the
// capacity to 0 (RFC 9204 section 4.3.1).
func (c *conn) readEncoder(in *bufio.Reader) error {
	const setCapacity0 = 0x20
	for {
		instruction, err := in.ReadByte()
		if err != nil {
			return err
		}
		if instruction != setCapacity0 {
			return &connError{codeEncoderStreamError, "unexpected dynamic table instruction"}
		}
		if err := c.countIdle(); err != nil {
			return err
		}
	}
}

// readDecoder reads the client's decoder stream. Without a dynamic table, the only valid instruction is
// Stream Cancellation (RFC 9204 section 4.4.2).
func (c *conn) readDecoder(in *bufio.Reader) error {
	for {
		instruction, err := in.ReadByte()
		if err != nil {
			return err
		}
		if instruction&0xC0 != 0x40 {
			return &connError{codeDecoderStreamError, "unexpected dynamic table acknowledgment"}
		}
		more := instruction&0x3F == 0x3F // the stream ID continues (RFC 7541 section 5.1)
		for length := 0; more; length++ {
			b, err := in.ReadByte()
			if err != nil {
				return err
			}
			if length > 9 {
				return &connError{codeDecoderStreamError, "integer overflow"}
			}
			more = b&0x80 != 0
		}
		if err := c.countIdle(); err != nil {
			return err
		}
	}
}
