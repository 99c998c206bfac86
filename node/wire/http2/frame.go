package http2

import (
	"encoding/binary"
	"fmt"
)

// frameType is the type of a frame (RFC 9113 section 6).
type frameType uint8

const (
	frameData         frameType = 0
	frameHeaders      frameType = 1
	framePriority     frameType = 2
	frameReset        frameType = 3
	frameSettings     frameType = 4
	framePushPromise  frameType = 5
	framePing         frameType = 6
	frameGoAway       frameType = 7
	frameWindowUpdate frameType = 8
	frameContinuation frameType = 9
)

// Frame flags. Their meaning depends on the frame type.
const (
	flagEndStream  = 0x1
	flagAck        = 0x1
	flagEndHeaders = 0x4
	flagPadded     = 0x8
	flagPriority   = 0x20
)

const (
	frameHeaderSize = 9
	// maxFrameSize is the largest payload sent or accepted. It is the default, which every peer supports.
	maxFrameSize = 16 << 10
)

// Settings (RFC 9113 section 6.5.2).
const (
	settingHeaderTableSize      = 1
	settingEnablePush           = 2
	settingMaxConcurrentStreams = 3
	settingInitialWindowSize    = 4
	settingMaxFrameSize         = 5
	settingMaxHeaderListSize    = 6
	settingEnableConnect        = 8 // RFC 8441 section 3
)

// ErrorCode is an RST_STREAM or GOAWAY error code (RFC 9113 section 7).
type ErrorCode uint32

const (
	NoError            ErrorCode = 0
	ProtocolError      ErrorCode = 1
	InternalError      ErrorCode = 2
	FlowControlError   ErrorCode = 3
	StreamClosed       ErrorCode = 5
	FrameSizeError     ErrorCode = 6
	RefusedStream      ErrorCode = 7
	Cancel             ErrorCode = 8
	CompressionError   ErrorCode = 9
	EnhanceYourCalm    ErrorCode = 11
	InadequateSecurity ErrorCode = 12
	HTTP11Required     ErrorCode = 13
)

var errorNames = map[ErrorCode]string{
	NoError: "NO_ERROR", ProtocolError: "PROTOCOL_ERROR", InternalError: "INTERNAL_ERROR", FlowControlError: "FLOW_CONTROL_ERROR",
	4: "SETTINGS_TIMEOUT", StreamClosed: "STREAM_CLOSED", FrameSizeError: "FRAME_SIZE_ERROR", RefusedStream: "REFUSED_STREAM",
	Cancel: "CANCEL", CompressionError: "COMPRESSION_ERROR", 10: "CONNECT_ERROR", EnhanceYourCalm: "ENHANCE_YOUR_CALM",
	InadequateSecurity: "INADEQUATE_SECURITY", HTTP11Required: "HTTP_1_1_REQUIRED",
}

func (c ErrorCode) String() string {
	if name, ok := errorNames[c]; ok {
		return name
	}
	return fmt.Sprintf("error %d", uint32(c))
}

// frameHeader is the fixed header of a frame (RFC 9113 section 4.1).
type frameHeader struct {
	length int
	kind   frameType
	flags  uint8
	stream uint32
}

func (h frameHeader) has(flag uint8) bool { return h.flags&flag != 0 }

// parseFrameHeader reads the first frameHeaderSize bytes.
func parseFrameHeader(b []byte) frameHeader {
	return frameHeader{
		length: int(b[0])<<16 | int(b[1])<<8 | int(b[2]), kind: frameType(b[3]), flags: b[4],
		stream: binary.BigEndian.Uint32(b[5:]) &^ (1 << 31),
	}
}

func appendFrameHeader(to []byte, length int, kind frameType, flags uint8, stream uint32) []byte {
	to = append(to, byte(length>>16), byte(length>>8), byte(length), byte(kind), flags)
	return binary.BigEndian.AppendUint32(to, stream)
}

func appendWindowUpdate(to []byte, stream, increment uint32) []byte {
	return binary.BigEndian.AppendUint32(appendFrameHeader(to, 4, frameWindowUpdate, 0, stream), increment)
}

func appendReset(to []byte, stream uint32, code ErrorCode) []byte {
	return binary.BigEndian.AppendUint32(appendFrameHeader(to, 4, frameReset, 0, stream), uint32(code))
}

func appendGoAway(to []byte, last uint32, code ErrorCode) []byte {
	to = binary.BigEndian.AppendUint32(appendFrameHeader(to, 8, frameGoAway, 0, 0), last)
	return binary.BigEndian.AppendUint32(to, uint32(code))
}

func appendSetting(to []byte, id uint16, value uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(to, id), value)
}

// appendSection appends an encoded header section as a HEADERS frame, followed by CONTINUATION frames as
// needed.
func appendSection(to, block []byte, stream uint32, end bool) []byte {
	kind, flags := frameHeaders, uint8(0)
	if end {
		flags = flagEndStream
	}
	for {
		part := block[:min(len(block), maxFrameSize)]
		if block = block[len(part):]; len(block) == 0 {
			flags |= flagEndHeaders
		}
		to = append(appendFrameHeader(to, len(part), kind, flags, stream), part...)
		if len(block) == 0 {
			return to
		}
		kind, flags = frameContinuation, 0
	}
}

// withoutPadding returns the payload of a frame without its padding (RFC 9113 section 6.1).
func withoutPadding(h frameHeader, payload []byte) (rest []byte, ok bool) {
	if !h.has(flagPadded) {
		return payload, true
	}
	if len(payload) == 0 || int(payload[0]) >= len(payload) {
		return nil, false
	}
	return payload[1 : len(payload)-int(payload[0])], true
}
