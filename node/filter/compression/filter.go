package compression

import (
	"bytes"
	"io"
	"net/http"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// outputMemory is the size of the engine's buffer for compressed bytes.
const outputMemory = 36 << 10

// requestState is the filter's per-request state.
type requestState struct {
	coding  Coding // 0 if the body is not compressed
	memory  budget.Claim
	encoder Encoder
}

func (s *requestState) Write(b []byte) (int, error) { return s.encoder.Write(b) }
func (s *requestState) Flush() error                { return s.encoder.Flush() }

// Close ends the body. It releases the encoder before the output is sent, so that the next response finds the same
// encoder in the CPU's cache.
func (s *requestState) Close() error {
	if s.encoder.codec == nil {
		return nil
	}
	err := s.encoder.Close()
	s.encoder.Release()
	s.encoder = Encoder{}
	return err
}

func (s *requestState) Reset() {
	if s.encoder.codec != nil {
		s.encoder.Release()
	}
	s.memory.Release()
	*s = requestState{}
}

// FilterForward restores the backend's entity tags in conditional requests. If-Range is left alone, because a range of
// the uncompressed body cannot continue a compressed one.
func (p *Policy) FilterForward(_ *filter.Context, h *filter.Header) error {
	if bytes.Contains(h.Buf[h.Start:], []byte(mark)) {
		h.Rewrite("if-none-match", AppendOriginals)
		h.Rewrite("if-match", AppendOriginals)
	}
	return nil
}

// FilterResponse selects the coding of a streamed response and replaces the headers that describe the
// uncompressed body. Non-streamed responses are short and are not compressed.
func (p *Policy) FilterResponse(c *filter.Context, r *filter.Response) error {
	if !r.Streamed || !p.Varies(r) {
		return nil
	}
	h := &r.Header
	h.AddVary("Accept-Encoding")
	if r.Status == http.StatusNotModified {
		if tag, _ := h.Get("etag"); HasTag(c.Request, tag) { // let the client recognize its cached copy
			h.Rewrite("etag", AppendTag)
		}
		return nil
	}
	coding := p.Select(c.Request)
	if coding == 0 || r.Status == http.StatusNoContent || r.Status == http.StatusPartialContent ||
		r.Length >= 0 && !p.MeetsMinLength(r.Length) || mayLeakSecret(c) {
		return nil
	}
	// A HEAD response has the headers of the GET response but no body, so it needs no encoder (RFC 9110 section
	// 9.3.2).
	if c.Request.Method != http1.HEAD && !selectStored(c, r, coding) {
		s := filter.State[requestState](c)
		if !s.memory.Grow(c.Owner(), budget.Encoders, Memory(coding)+outputMemory) {
			return nil
		}
		s.coding = coding
	}
	h.DelFunc(func(name []byte) bool {
		return http1.EqualFold(name, "content-length") || http1.EqualFold(name, "content-encoding") ||
			http1.EqualFold(name, "accept-ranges")
	})
	h.Rewrite("etag", AppendTag)
	h.Add("Content-Encoding", Name(coding))
	return nil
}

// selectStored switches a stored body to its compressed variant, and reports whether it did.
func selectStored(c *filter.Context, r *filter.Response, coding Coding) bool {
	body, ok := r.Reader.(filter.StoredBody)
	if !ok {
		return false
	}
	t := filter.State[transformer](c)
	t.c, t.coding = c, coding
	length, ok := body.SelectVariant(Name(coding), t)
	if ok {
		r.Length = length
	}
	return ok
}

// transformer compresses a stored body.
type transformer struct {
	c      *filter.Context
	coding Coding
}

func (t *transformer) Transform(dst io.Writer, body []byte) bool {
	var memory budget.Claim
	defer memory.Release()
	if !memory.Grow(t.c.Owner(), budget.Encoders, Memory(t.coding)+len(body)) {
		return false
	}
	e := filter.Shared[Encoders](t.c).Start(t.coding, dst)
	defer e.Release()
	_, err := e.Write(body)
	return err == nil && e.Close() == nil
}

// mayLeakSecret reports whether the request could be a BREACH probe, in which a cross-site page sends guesses with the
// victim's credentials and observes the compressed length. Browsers send Sec-Fetch-Site with every HTTPS request.
func mayLeakSecret(c *filter.Context) bool {
	r := c.Request
	return (r.Has(http1.Cookie) || r.Has(http1.Authorization)) && !c.OriginAllowed &&
		string(r.EndToEnd("sec-fetch-site")) == "cross-site"
}

// FilterBody implements [filter.BodyFilter].
func (p *Policy) FilterBody(c *filter.Context, dst io.Writer) filter.BodyWriter {
	s := filter.State[requestState](c)
	if s.coding == 0 {
		return nil
	}
	s.encoder = filter.Shared[Encoders](c).Start(s.coding, dst)
	return s
}
