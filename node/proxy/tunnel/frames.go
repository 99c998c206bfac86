package tunnel

// Opcodes and bits of the first two bytes of a frame (RFC 6455 section 5.2).
const (
	finBit     = 0x80
	opcodeMask = 0x0f
	controlBit = 0x08
	opClose    = 0x8
	maskBit    = 0x80
	lengthMask = 0x7f
	length16   = 126
	length64   = 127
	maskBytes  = 4
)

// stage is the part of a frame that is expected next. The values are part of FrameState, so add new ones at the end.
type stage uint8

const (
	stageFirstByte      stage = iota // the first header byte; a frame boundary
	stageLength                      // the second byte
	stageExtendedLength              // the 2 or 8 bytes of an extended length
	stagePayload                     // the masking key and the payload
	stageClosed                      // terminal: a Close frame was seen
	stageInvalid                     // terminal: the stream is malformed
)

// frameTracker tracks frame boundaries in one direction of a WebSocket, however the data is split. It buffers
// nothing and skips payloads, so its cost is per frame, not per byte. The zero value is at the start of a
// server's stream.
//
// It accepts the extension bits RSV1 to RSV3, but not reserved opcodes.
type frameTracker struct {
	messages uint64 // data frames with the FIN bit
	left     uint64 // remaining bytes of the extended length or the payload
	length   uint64 // extended length read so far
	first    byte   // the first byte of the header
	stage    stage
	masked   bool // frames come from a client, which must mask them; a server must not (section 5.1)
}

// atBoundary reports whether the stream is at a frame boundary, where a frame can be inserted.
func (f *frameTracker) atBoundary() bool { return f.stage == stageFirstByte }

// done reports whether frames can no longer be inserted, because a Close frame was seen or the stream is
// malformed.
func (f *frameTracker) done() bool { return f.stage >= stageClosed }

func (f *frameTracker) closed() bool { return f.stage == stageClosed }

func (f *frameTracker) scan(p []byte) {
	for len(p) > 0 {
		p = p[f.next(p):]
	}
}

// next consumes p up to the end of the current frame and returns the number of bytes consumed. After a Close
// frame or a malformed frame, it consumes all of p.
func (f *frameTracker) next(p []byte) int {
	for i := 0; i < len(p); {
		switch f.stage {
		case stageFirstByte:
			f.parseFirstByte(p[i])
			i++
		case stageLength:
			i++
			if f.parseLength(p[i-1]); f.stage == stageFirstByte || f.stage == stageClosed {
				return i
			}
		case stageExtendedLength:
			f.length = f.length<<8 | uint64(p[i])
			i++
			if f.left--; f.left == 0 && f.startPayload(f.length) {
				return i
			}
		case stagePayload:
			n := min(f.left, uint64(len(p)-i))
			i += int(n)
			if f.left -= n; f.left == 0 {
				f.endFrame()
				return i
			}
		default:
			return len(p)
		}
	}
	return len(p)
}

func (f *frameTracker) parseFirstByte(b byte) {
	f.first, f.stage = b, stageLength
	opcode := b & opcodeMask
	switch {
	case opcode > 0xa, opcode > 0x2 && opcode < opClose:
		f.stage = stageInvalid // section 5.2: reserved
	case opcode&controlBit != 0 && b&finBit == 0:
		f.stage = stageInvalid // section 5.5: a control frame must not be fragmented
	}
}

func (f *frameTracker) parseLength(b byte) {
	length := b & lengthMask
	switch {
	case f.masked != (b&maskBit != 0):
		f.stage = stageInvalid
	case length < length16:
		f.startPayload(uint64(length))
	case f.first&controlBit != 0:
		f.stage = stageInvalid // section 5.5: a control frame carries at most 125 bytes
	case length == length16:
		f.stage, f.left, f.length = stageExtendedLength, 2, 0
	default:
		f.stage, f.left, f.length = stageExtendedLength, 8, 0
	}
}

// startPayload starts a payload of the given length. It reports whether the payload is empty, which completes
// the frame.
func (f *frameTracker) startPayload(length uint64) bool {
	if length>>63 != 0 {
		f.stage = stageInvalid // section 5.2: the most significant bit must be 0
		return false
	}
	f.stage, f.left = stagePayload, length
	if f.masked {
		f.left += maskBytes // less than 2^63 + 4: no overflow
	}
	if f.left == 0 {
		f.endFrame()
		return true
	}
	return false
}

func (f *frameTracker) endFrame() {
	f.stage = stageFirstByte
	switch {
	case f.first&opcodeMask == opClose:
		f.stage = stageClosed
	case f.first&controlBit == 0 && f.first&finBit != 0:
		f.messages++
	}
}
