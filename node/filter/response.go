package filter

import "io"

// Kind classifies a response.
type Kind uint8

const (
	// Generated is a response by the proxy or a filter, such as the response to a preflight.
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

	// Streamed reports whether the body is read while it is sent, from the backend or from Reader.
	Streamed bool
	// Reader is the body of a streamed response from a source. The engine closes it.
	Reader io.ReadCloser
	// Length is the size of a streamed body in bytes, or -1 if it is unknown.
	Length int64

	// Private makes the engine forbid shared caching, whatever later filters do to Cache-Control.
	Private bool

	// Message is the sentence that the client gets with an Error. Err is the cause, for logs; it may be nil.
	Message string
	Err     error
	// Setting is the config key that `pyservectl why` names. The default is the filter's key.
	Setting string
}

// Respond returns a response with an empty header. It replaces the request's previous response.
func (c *Context) Respond(status int, body []byte) *Response {
	c.response = Response{Status: status, Body: body, Header: Header{Buf: c.response.Header.Buf[:0]}}
	return &c.response
}

// Stream is like Respond, for a body that is read while it is sent. length is -1 if it is unknown.
func (c *Context) Stream(status int, body io.ReadCloser, length int64) *Response {
	r := c.Respond(status, nil)
	r.Streamed, r.Reader, r.Length = true, body, length
	return r
}

// Reject is like Respond, for an error response. The request counts as failed: by the client's fault below status 500,
// and otherwise by the proxy's.
func (c *Context) Reject(status int, message string, err error) *Response {
	r := c.Respond(status, nil)
	r.Kind, r.Message, r.Err = Error, message, err
	return r
}
