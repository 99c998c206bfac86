package grpcweb

import (
	"encoding/binary"
	"errors"
)

// maxPartial is the size in bytes up to which a streamed message is buffered until complete. The gRPC status is
// itself sent as a message, so it cannot follow a partially forwarded message.
const maxPartial = 32 << 10

var errPartialMessage = errors.New("backend ended the call mid-message")

// stream tracks the message boundaries of a streamed response.
type stream struct {
	held []byte // start of a message not yet sent to the client
	left int64  // bytes remaining of a partially sent message
}

// appendData appends the complete messages in data. Messages larger than maxPartial are forwarded
// incrementally.
func (s *stream) appendData(q *request, out, data []byte) []byte {
	resumed := len(s.held) > 0
	if resumed {
		s.held = append(s.held, data...)
		data = s.held
	}
	n := s.forwardable(data)
	out = q.appendStreamed(out, data[:n])
	if n > 0 || !resumed {
		s.held = append(s.held[:0], data[n:]...)
	}
	return out
}

// forwardable returns the length of the prefix of data that can be sent, and updates s.left.
func (s *stream) forwardable(data []byte) (n int) {
	for {
		part := min(s.left, int64(len(data)-n))
		n, s.left = n+int(part), s.left-part
		rest := data[n:]
		if len(rest) < prefixSize {
			return n
		}
		size := int64(binary.BigEndian.Uint32(rest[1:]))
		if size <= maxPartial && int64(len(rest)) < prefixSize+size {
			return n
		}
		s.left = prefixSize + size
	}
}
