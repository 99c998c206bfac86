package proxy

import (
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// Body is a streamed response body. A front end consumes the buffer and calls Fill when it needs more data.
type Body interface {
	Buffer() *http1.ResponseBuffer
	// Fill blocks until more data is buffered or the body ends.
	Fill() *Failure
	// Trailer returns the trailers, once the body has ended.
	Trailer() *http1.Fields
	// Socket returns the connection from which the rest of the body can be spliced, or nil.
	Socket() *socket.Conn
	// Failure classifies a body read error.
	Failure(err error) *Failure
}

// readerBody is the body of a source's streamed response.
type readerBody struct {
	reader io.Reader
	in     *http1.ResponseBuffer
	reason [32]byte // backs Response.Reason
}

func (b *readerBody) Buffer() *http1.ResponseBuffer { return b.in }
func (b *readerBody) Trailer() *http1.Fields        { return b.in.Body.Trailer() }
func (b *readerBody) Socket() *socket.Conn          { return nil }

func (b *readerBody) Fill() *Failure {
	if err := b.in.Fill(b.reader); err != nil {
		return b.Failure(err)
	}
	return nil
}

func (b *readerBody) Failure(err error) *Failure {
	return internalError(fmt.Errorf("read response body: %w", err))
}

// filteredBody is a body that passes through body filters. It is pull-based: the source is read only after
// the client has consumed the previous output, so a slow client holds at most two buffers.
type filteredBody struct {
	Body    // the source
	out     http1.ResponseBuffer
	writers []filter.BodyWriter // the last writer receives the source's data
	flushes bool                // flush after each read, since a body of unknown length may be a stream
}

// filterBody returns the output of the route's body filters, or nil if none of them applies.
func (x *Exchange) filterBody(source Body, length int64) *filteredBody {
	b, ok := x.filteredBodies.Get().(*filteredBody)
	if !ok {
		b = &filteredBody{out: http1.NewResponseBuffer(backendBufferSize)}
	}
	b.Body, b.flushes = source, length < 0
	b.out.Reset()
	var dst io.Writer = &b.out
	for _, f := range slices.Backward(x.route.filters.body) {
		if w := f.FilterBody(&x.ctx, dst); w != nil {
			b.writers, dst = append(b.writers, w), w
		}
	}
	if len(b.writers) == 0 {
		b.release(&x.filteredBodies)
		return nil
	}
	return b
}

func (b *filteredBody) release(pool *sync.Pool) {
	clear(b.writers)
	if b.Body, b.writers = nil, b.writers[:0]; b.out.Size() <= MaxPooledSize {
		pool.Put(b)
	}
}

func (b *filteredBody) Buffer() *http1.ResponseBuffer { return &b.out }

func (b *filteredBody) Socket() *socket.Conn { return nil }

func (b *filteredBody) Fill() *Failure {
	if f := b.Body.Fill(); f != nil {
		return f
	}
	b.out.Reset()
	return b.transform()
}

// transform passes the source's buffered data through the filters.
func (b *filteredBody) transform() *Failure {
	in, wrote := b.Body.Buffer(), false
	for {
		data, n, err := in.Take(false)
		if err != nil {
			return b.Failure(err)
		}
		if n == 0 {
			break
		}
		if len(data) > 0 {
			if _, err := b.writers[len(b.writers)-1].Write(data); err != nil {
				return internalError(err)
			}
			wrote = true
		}
	}
	for _, w := range slices.Backward(b.writers) {
		var err error
		if in.Body.Done() {
			err = w.Close()
		} else if b.flushes && wrote {
			err = w.Flush()
		}
		if err != nil {
			return internalError(err)
		}
	}
	length := int64(-1)
	if in.Body.Done() {
		length = int64(len(b.out.Unread()))
	}
	b.out.Expect(length)
	return nil
}

// stream sends a streamed response through the route's body filters.
func (x *Exchange) stream(r *filter.Response, out *Response) *Failure {
	var b *filteredBody
	if len(x.route.filters.body) > 0 && out.Framing != http1.None {
		b = x.filterBody(out.Body, r.Length)
	}
	if b != nil {
		x.leaveLoop()
		defer b.release(&x.filteredBodies)
		if f := b.transform(); f != nil {
			return f
		}
		r.Header.Del("content-length")
		if out.Framing = http1.UntilClose; out.Body.Buffer().Body.Done() && b.Trailer().Len() == 0 {
			out.Framing, r.Header.Buf = http1.Length, http1.AppendContentLength(r.Header.Buf, b.out.Body.Left())
		}
		out.Body, out.File = b, FileSection{}
	}
	out.Status, out.Header = r.Status, r.Header.Buf
	return x.downstream.SendResponse(out)
}
