package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/pyserve/pyserve/node/proxy/deadline"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
)

const (
	// maxMeasured is the longest body, in bytes, that is buffered for a backend that needs its length.
	maxMeasured = 1 << 20
	// lengthPatience is how long the proxy waits for the end of a body if it does not know whether the backend needs its length.
	lengthPatience = 200 * time.Millisecond
)

var errNoLength = errors.New("the backend speaks HTTP/1.0, which has no chunks")

// replaceChunks buffers a chunked body and replaces the chunks by a length. An HTTP/1.0 server ignores chunks, and runs the request
// as if it had no body (RFC 9112 section 6.1). If b has not responded yet, a slow body is sent in chunks.
func (x *Exchange) replaceChunks(b *upstream.Backend) *Failure {
	if !x.Arm(&x.Timer, deadline.PhaseUpload, deadline.Never) {
		return x.AttemptFailure(context.Canceled, false)
	}
	if f := x.sendContinue(); f != nil {
		return f
	}
	if x.upload.kept.whole.Load() { // for a retry
		return x.dechunkKept(b)
	}
	if b.Version() == upstream.HTTP10 || x.downstream.EndsWithin(lengthPatience, maxMeasured) {
		switch f := x.readWholeBody(maxMeasured); f {
		case nil:
		case errTooLong:
			return refused(http.StatusLengthRequired, "The backend needs the length of a body as long as this.", errNoLength)
		default:
			return f
		}
		x.Request.Framing, x.Request.ContentLength = http1.Length, int64(len(x.upload.kept.wire))
	}
	x.beginAttempt() // the backend has used none of its time yet
	return nil
}

// dechunkKept removes the chunks from the body in upload.kept, unless it has trailers that b may accept.
func (x *Exchange) dechunkKept(b *upstream.Backend) *Failure {
	data, body := make([]byte, 0, len(x.upload.kept.wire)), new(http1.Body)
	body.Reset(&x.Request.Head)
	for rest := x.upload.kept.wire; !body.Done(); {
		piece, n, err := body.Next(rest)
		if err != nil || n == 0 {
			return internalError(fmt.Errorf("read the chunks of a kept body: %w", cmp.Or(err, io.ErrUnexpectedEOF)))
		}
		rest, data = rest[n:], append(data, piece...)
	}
	if b.Version() == upstream.HTTP10 || body.Trailer().Len() == 0 {
		x.upload.kept.wire = data
		x.Request.Framing, x.Request.ContentLength = http1.Length, int64(len(data))
	}
	return nil
}

var continueHead = []byte("HTTP/1.1 100 Continue\r\n\r\n")

// sendContinue sends the 100 response that the client waits for. An HTTP/1.0 server never sends it (RFC 9110 section 10.1.1).
func (x *Exchange) sendContinue() *Failure {
	if !x.Request.ExpectContinue {
		return nil
	}
	x.Response.Reset()
	if _, err := x.Response.Parse(continueHead, x.Request.Method); err != nil {
		return internalError(err)
	}
	if err := x.downstream.SendInterim(); err != nil {
		return &Failure{Class: ClassClient, Err: err}
	}
	x.Request.ExpectContinue = false
	for i := x.Request.Find(http1.Expect, 0); i >= 0; i = x.Request.Find(http1.Expect, i+1) {
		x.Request.List()[i].Hop = true // the client has its 100 response: the backend must not send another
	}
	return nil
}

// checkVersion records the version of a response. An HTTP/1.0 server that got chunks has probably ignored them: its response must
// not look like a success.
func (x *Exchange) checkVersion() *Failure {
	b := x.attempt.conn.Backend()
	b.RecordVersion(x.Response.Minor)
	if x.Response.Minor > 0 || x.Request.Framing != http1.Chunked || x.Response.Status >= 400 || b.Version() == upstream.HTTP11 {
		return nil
	}
	f := refused(http.StatusLengthRequired, "The backend needs the length of the body, and may have run the request without it.", errNoLength)
	f.responded = true
	return f
}
