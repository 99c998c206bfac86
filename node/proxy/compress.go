package proxy

import (
	"io"
	"net/http"

	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// compressor is a response's body between the backend and the client. While it is in use, Exchange.FromBackend has the compressed body, as if
// the backend had sent it, and original has what the backend sends. So the client's side of the exchange needs no code for it.
type compressor struct {
	encoder  compression.Encoder
	original BackendInput
	output   BackendInput // its buffer; in use it is in the exchange
	// flushes is set if the client gets every piece at once. A body with a length is no stream, and is smaller without that.
	flushes bool
}

// recoding is what compression changes in the head of a response.
type recoding struct {
	varies bool   // the response depends on Accept-Encoding, whether it is compressed or not
	fields []byte // in place of those that hideReplaced has hidden
}

func (r *recoding) reset() { r.varies, r.fields = false, r.fields[:0] }

// selectCoding returns the coding for the response in x.Response; 0: it is sent as it is.
func (x *Exchange) selectCoding() compression.Coding {
	p, a := x.route.compression, &x.Response
	if x.recoding.varies = p.Varies(a); !x.recoding.varies {
		return 0
	}
	if a.Status == http.StatusNotModified {
		x.markTag()
	}
	if a.Status == http.StatusNoContent || a.Status == http.StatusNotModified || a.Status == http.StatusPartialContent || x.isProbe() {
		return 0
	}
	if x.Request.Method == http1.HEAD { // describe the response to GET, whose length is unknown (RFC 9110 section 9.3.2)
		if coding := p.Select(&x.Request); coding != 0 {
			x.describeCompressed(coding)
		}
		return 0
	}
	if size, whole := x.FromBackend.bodySize(); whole && !p.IsLong(size) {
		return 0
	}
	return p.Select(&x.Request)
}

// markTag gives a 304 response the entity tag that the client has sent, so that it recognizes its copy.
func (x *Exchange) markTag() {
	i := x.Response.Lookup(etagField, 0)
	if i < 0 || !compression.HasTag(&x.Request, x.Response.Value(i)) {
		return
	}
	x.Response.List()[i].Hop = true
	x.recoding.addTag(x.Response.Value(i))
}

func (r *recoding) addTag(tag []byte) {
	r.fields = append(compression.AppendTag(append(r.fields, "ETag: "...), tag), "\r\n"...)
}

// isProbe reports whether the length of the response could reveal a secret in it. In the BREACH attack, a page of another site makes the browser
// request a page of the victim with many guesses in the URL, and sees on the wire which one makes the response shorter. That needs the victim's
// cookies. Browsers send Sec-Fetch-Site with every encrypted request.
func (x *Exchange) isProbe() bool {
	r := &x.Request
	return (r.Has(http1.Cookie) || r.Has(http1.Authorization)) && string(r.EndToEnd("sec-fetch-site")) == "cross-site" &&
		!(x.route.cors != nil && x.route.cors.Allows(r.Get(http1.Origin)))
}

func (x *Exchange) sendCompressed(coding compression.Coding) *Failure {
	c, ok := x.compressors.Get().(*compressor)
	if !ok {
		c = &compressor{output: BackendInput{buf: make([]byte, 0, backendBufferSize)}}
	}
	c.flushes = x.Response.Framing != http1.Length
	c.original, x.FromBackend, x.compressor = x.FromBackend, c.output, c
	defer x.endCompression()
	c.encoder = x.encoders.Start(coding, &x.FromBackend)
	x.FromBackend.reset()
	x.FromBackend.makeRoom()
	if f := x.encode(); f != nil {
		return f
	}
	x.Response.Framing, x.Response.ContentLength = http1.Chunked, -1
	if c.original.Body.Done() && c.original.Body.Trailer().Len() == 0 {
		x.Response.Framing, x.Response.ContentLength = http1.Length, int64(x.FromBackend.end-x.FromBackend.start)
	} else {
		x.frame()
	}
	x.FromBackend.Body.Reset(&x.Response.Head)
	x.describeCompressed(coding)
	return x.relay()
}

// endCompression restores the exchange: only the state of the backend's body says whether its connection can be reused.
func (x *Exchange) endCompression() {
	c := x.compressor
	c.encoder.Release()
	c.output, x.FromBackend, x.compressor = x.FromBackend, c.original, nil
	c.original = BackendInput{}
	if cap(c.output.buf) <= MaxPooledSize {
		x.compressors.Put(c)
	}
}

// compressMore is ReadMore for a compressed body. FromBackend is empty then, since it only gets whole chunks.
func (x *Exchange) compressMore() *Failure {
	if f := x.readInto(&x.compressor.original); f != nil {
		return f
	}
	x.FromBackend.reset()
	x.FromBackend.makeRoom()
	if f := x.encode(); f != nil {
		return f
	}
	x.frame()
	return nil
}

// encode compresses what was read from the backend.
func (x *Exchange) encode() *Failure {
	c, written := x.compressor, 0
	for {
		data, n, err := c.original.Take(false)
		if err != nil {
			return x.InvalidResponse(err)
		}
		if n == 0 {
			break
		}
		if written += len(data); len(data) > 0 {
			if _, err := c.encoder.Write(data); err != nil {
				return internalError(err)
			}
		}
	}
	var err error
	switch {
	case c.original.Body.Done():
		err = c.encoder.Close()
	case c.flushes && written > 0:
		err = c.encoder.Flush()
	}
	if err != nil {
		return internalError(err)
	}
	return nil
}

// frame makes a chunk of what the encoder has written, and adds the end of the body if there is no more.
func (x *Exchange) frame() {
	in, from := &x.FromBackend, &x.compressor.original
	if size := in.end - in.start; size > 0 {
		in.start = http1.PutChunkHeader(in.buf[:in.start], int64(size))
		io.WriteString(in, "\r\n")
	}
	if from.Body.Done() {
		in.Write(http1.AppendTrailers(nil, from.Body.Trailer()))
	}
}

// makeRoom reserves the space of a chunk's header.
func (in *BackendInput) makeRoom() {
	in.start += http1.MaxChunkHeader
	in.end = in.start
	in.buf = in.buf[:in.end]
}

// Write appends to the input, as if the backend had sent p.
func (in *BackendInput) Write(p []byte) (int, error) {
	in.buf = append(in.buf[:in.end], p...)
	in.end = len(in.buf)
	return len(p), nil
}

// bodySize returns the length of the body if all of it was read already. It consumes nothing.
func (in *BackendInput) bodySize() (size int64, whole bool) {
	body, rest := in.Body, in.unread()
	for !body.Done() {
		data, n, err := body.Next(rest)
		if n == 0 || err != nil {
			return 0, false
		}
		size, rest = size+int64(len(data)), rest[n:]
	}
	return size, true
}

const (
	etagField         = "etag"
	acceptRangesField = "accept-ranges"
)

// describeCompressed replaces the fields of the backend that are about the uncompressed body.
func (x *Exchange) describeCompressed(coding compression.Coding) {
	a, r := &x.Response, &x.recoding
	for i := range a.List() {
		switch name := a.Name(i); {
		case a.List()[i].ID == http1.ContentLength, a.List()[i].ID == http1.ContentEncoding, http1.EqualFold(name, acceptRangesField):
		case http1.EqualFold(name, etagField):
			r.addTag(a.Value(i))
		default:
			continue
		}
		a.List()[i].Hop = true
	}
	r.fields = append(append(append(r.fields, "Content-Encoding: "...), compression.Name(coding)...), "\r\n"...)
	if a.Framing == http1.Length {
		r.fields = http1.AppendContentLength(r.fields, a.ContentLength)
	}
}
