package filter

import (
	"io"
	"os"
)

// Kind classifies a response.
type Kind uint8

const (
	// Generated is a response created by the proxy or a filter, such as a preflight response.
	Generated Kind = iota
	// Error is a rejection or a failure. The engine formats the body for the client's protocol and Accept header.
	Error
	// Content is a response from one of the route's sources.
	Content
	// Proxied is a response from a backend.
	Proxied
)

// Response is a final response.
type Response struct {
	Kind   Kind
	Status int
	Header Header
	// Body is the complete body, unless Streamed is set. The engine adds Content-Length.
	Body []byte

	// Streamed reports whether the body is streamed from the backend or from Reader, rather than held in Body.
	Streamed bool
	// Reader is the body of a streamed response from a source. The engine closes it.
	Reader io.ReadCloser
	// Length is the size of a streamed body in bytes, or -1 if it is unknown.
	Length int64

	// Private makes the proxy mark the response as not storable by shared caches, regardless of later changes to
	// Cache-Control.
	Private bool
	// PrivateUnlessPublic is like Private, but exempts a response whose final Cache-Control is public.
	PrivateUnlessPublic bool

	// Message is the client-facing text of an Error. Err is the cause, for logs; it may be nil.
	Message string
	Err     error
	// Setting is the config key reported by `pyservectl why`. The default is the filter's key.
	Setting string
	// Links follow the Message of an Error, also on a custom error page. The first one is the remedy.
	Links []Link
}

// Link is a hyperlink on an error page.
type Link struct{ Text, URL string }

// A FileReader is a [Response.Reader] of known length that never waits for the network.
type FileReader interface {
	// File returns the file and offset at which the body starts, for sendfile. The file is nil if the body is in
	// memory. hot reports whether reading the file is unlikely to wait for a disk.
	File() (f *os.File, offset int64, hot bool)
}

// Respond returns a response with an empty header. It replaces the request's previous response.
func (c *Context) Respond(status int, body []byte) *Response {
	c.response = Response{Status: status, Body: body, Header: Header{Buf: c.response.Header.Buf[:0]}}
	return &c.response
}

// Stream is like Respond, but for a streamed body. length is -1 if unknown.
func (c *Context) Stream(status int, body io.ReadCloser, length int64) *Response {
	r := c.Respond(status, nil)
	r.Streamed, r.Reader, r.Length = true, body, length
	return r
}

// Reject is like Respond, but for an error response. The request counts as a client failure if status is
// below 500, and as a proxy failure otherwise.
func (c *Context) Reject(status int, message string, err error) *Response {
	r := c.Respond(status, nil)
	r.Kind, r.Message, r.Err = Error, message, err
	return r
}

// A StoredBody is a [Response.Reader] whose data is in memory and is sent repeatedly. A body filter can store
// its output there instead of transforming each response.
type StoredBody interface {
	// SelectVariant switches to the named variant of the body, which t creates on first use, and returns its
	// length. It reports false if the variant is unavailable; the body is then unchanged.
	SelectVariant(name string, t Transformer) (length int64, ok bool)
	// Next is like Read, but returns up to n bytes without copying them. They must not be modified.
	Next(n int) []byte
}

// A Transformer creates a variant of a [StoredBody].
type Transformer interface {
	// Transform writes the variant of body to dst, and reports whether it succeeded.
	Transform(dst io.Writer, body []byte) bool
}
