package http3conn

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/quic-go/qpack"
	"github.com/quic-go/quic-go"

	"github.com/pyserve/pyserve/node/downstream/requesthead"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

const (
	// maxEarly limits the body bytes read before the request is handled. A short body can then be sent with
	// the head and a Content-Length, since some backends reject chunked requests.
	maxEarly = 16 << 10
	// earlyTime is the maximum time to wait for the end of a short request body before the request is handled.
	earlyTime = time.Millisecond
	// endTime is used instead of earlyTime for methods that usually have no body, since only the end of the
	// stream confirms that the body is absent.
	endTime = 100 * time.Millisecond
)

// readHead reads the request headers.
func (t *stream) readHead() error {
	f := &t.r.frames
	for {
		if err := f.next(); err != nil {
			return err
		}
		if f.kind == frameHeaders {
			break
		}
		if f.kind == frameData {
			return &connError{codeFrameUnexpected, "DATA before HEADERS"}
		}
		if err := t.beginUnknown(); err != nil {
			return err
		}
		if err := f.skip(); err != nil {
			return err
		}
	}
	if f.left > maxFieldSection {
		t.r.head.TooLong() // safe to skip, since there is no dynamic table
		return nil
	}
	if err := t.readSection(); err != nil {
		return err
	}
	t.declared = t.r.head.Length()
	return nil
}

// beginUnknown validates the type of a frame other than DATA or HEADERS. Unknown types are allowed and
// skipped.
func (t *stream) beginUnknown() error {
	switch k := t.r.frames.kind; {
	case k == frameCancelPush, k == frameSettings, k == framePushPromise, k == frameGoAway, k == frameMaxPushID, isReserved(k):
		return &connError{codeFrameUnexpected, "invalid frame on request stream"}
	}
	return t.conn.countIdle()
}

// readSection reads the rest of a HEADERS frame, and decodes it when it is complete.
func (t *stream) readSection() error {
	f := &t.r.frames
	for f.left > 0 {
		begin := len(t.r.section)
		t.r.section = slices.Grow(t.r.section, int(min(f.left, readerSize)))
		n, err := f.Read(t.r.section[begin:cap(t.r.section)])
		t.r.section = t.r.section[:begin+n]
		if err != nil {
			return err
		}
	}
	defer func() { t.r.section = t.r.section[:0] }()
	for next := qpack.NewDecoder().Decode(t.r.section); ; {
		field, err := next()
		switch {
		case err == io.EOF && len(t.r.section) > 0:
			return nil
		case err != nil:
			return &connError{codeDecompressionFailed, "invalid header compression"}
		case t.trailed:
			requesthead.AddTrailer(&t.r.trailer, field.Name, field.Value)
		default:
			requesthead.Add(&t.r.head, field.Name, field.Value)
		}
	}
}

// readData reads from the body. It returns io.EOF at the end of the request.
func (t *stream) readData(p []byte) (int, error) {
	n, err := t.readFrames(p)
	var reset *quic.StreamError
	switch {
	case err == nil || err == io.EOF || errors.Is(err, os.ErrDeadlineExceeded):
	case errors.As(err, &reset):
		err = fmt.Errorf("%w: %w", io.ErrUnexpectedEOF, err)
	default:
		t.conn.fail(err)
	}
	return n, err
}

func (t *stream) readFrames(p []byte) (int, error) {
	f := &t.r.frames
	for !t.ended {
		switch {
		case f.left == 0:
			if err := t.nextFrame(); err != nil {
				return 0, err
			}
		case f.kind == frameData:
			n, err := f.Read(p)
			t.received += int64(n)
			return n, err
		case f.kind == frameHeaders:
			if err := t.readSection(); err != nil {
				return 0, err
			}
		default:
			if err := f.skip(); err != nil {
				return 0, err
			}
		}
	}
	return 0, io.EOF
}

// nextFrame advances to the body's next frame, or detects its end.
func (t *stream) nextFrame() error {
	f := &t.r.frames
	err := f.next()
	switch {
	case err == io.EOF && t.declared != requesthead.Unknown && t.received != t.declared:
		return http1.Truncated
	case err == io.EOF:
		t.ended = true
		return t.r.trailer.Err()
	case err != nil:
		return err
	case f.kind != frameData && f.kind != frameHeaders:
		return t.beginUnknown()
	case t.trailed:
		return &connError{codeFrameUnexpected, "frame after trailers"}
	case f.kind == frameHeaders && f.left == 0:
		return &connError{codeDecompressionFailed, "empty header section"}
	case f.kind == frameHeaders && f.left > http1.MaxTrailer:
		return requesthead.ErrMalformed
	case f.kind == frameHeaders:
		t.trailed = true
		return nil
	case f.left == 0:
		return t.conn.countIdle()
	case t.declared != requesthead.Unknown && f.left > uint64(t.declared-t.received):
		return requesthead.ErrMalformed // RFC 9114 section 4.1.2
	}
	return nil
}

// readShortBody reads a short body that arrives with the headers.
func (t *stream) readShortBody() error {
	head := &t.r.head
	if head.ExpectsContinue() || head.Protocol() != nil || t.declared > maxEarly || t.r.frames.left > 0 {
		return nil
	}
	wait := earlyTime
	if t.declared <= 0 && !requesthead.HasContent(head.Method()) {
		wait = endTime
	}
	return t.readEarly(wait, maxEarly)
}

// readEarly reads the start of the body, stopping at the given size or timeout.
func (t *stream) readEarly(d time.Duration, most int) error {
	in := t.in
	t.quic.SetReadDeadline(time.Now().Add(d))
	defer t.quic.SetReadDeadline(time.Time{}) // if this clears the sweeper's deadline, the next phase detects the expiry
	for !t.ended && len(in.early) < most {
		begin := len(in.early)
		in.early = slices.Grow(in.early, 1<<10)
		n, err := t.readData(in.early[begin:min(cap(in.early), most)])
		in.early = in.early[:begin+n]
		switch {
		case err == io.EOF || errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case err != nil:
			return err
		}
	}
	return nil
}

func (t *stream) EndsWithin(d time.Duration, most int) bool {
	t.Rewind(false)
	return !t.mayStream && t.readEarly(d, most) == nil && t.ended && t.r.trailer.Count() == 0
}

func (t *stream) Rewind(unframed bool) { t.in.unframed, t.in.given = unframed, false }

// Unbuffered returns nil because a framed, encrypted body cannot be spliced.
func (t *stream) Unbuffered() (*socket.Conn, *http1.Body) { return nil, nil }

func (t *stream) Buffered() (wire []byte, done bool, err error) {
	in := t.in
	if in.given {
		return nil, false, nil
	}
	in.given = true
	if t.isRaw() {
		return in.early, t.bodyComplete(), t.x.CheckSize(t.received)
	}
	in.last = in.last[:0]
	if len(in.early) > 0 {
		in.last = http1.AppendChunkEnd(append(http1.AppendChunkHeader(in.last, int64(len(in.early))), in.early...))
	}
	if t.ended {
		in.last, err = t.r.trailer.Finish(in.last, &t.x.Request.Head)
	}
	return in.last, t.ended, errors.Join(err, t.x.CheckSize(t.received))
}

// isRaw reports whether the body is forwarded without chunking.
func (t *stream) isRaw() bool { return t.length != requesthead.Unknown || t.in.unframed }

// bodyComplete reports whether the whole body has been received.
func (t *stream) bodyComplete() bool { return t.ended || t.received == t.length }

// ReadMore reads the body, and adds chunk framing if its length is unknown.
func (t *stream) ReadMore() (wire []byte, done bool, err error) {
	if !t.in.given {
		if wire, done, err = t.Buffered(); err != nil || done || len(wire) > 0 {
			return wire, done, err
		}
	}
	room := t.x.BodyBuffer()
	n, err := t.readData(room)
	if err != nil && err != io.EOF {
		return nil, false, err
	}
	if err := t.x.CheckSize(t.received); err != nil {
		return nil, false, err
	}
	t.limitWindow(n)
	if t.isRaw() {
		if !t.ended && t.received == t.length {
			t.awaitEnd()
		}
		return room[:n], t.bodyComplete(), nil
	}
	var trailers *requesthead.Trailers
	if t.ended {
		trailers = &t.r.trailer
	}
	wire, err = t.x.Chunk(n, trailers)
	return wire, t.ended, err
}

// awaitEnd briefly waits for the end of the stream after a complete body, so that the stream need not be
// canceled after the response.
func (t *stream) awaitEnd() {
	t.quic.SetReadDeadline(time.Now().Add(earlyTime))
	defer t.quic.SetReadDeadline(time.Time{}) // see readEarly
	t.readData(nil)
}
