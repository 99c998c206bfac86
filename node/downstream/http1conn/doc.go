// Package http1conn serves HTTP/1.1 on client connections: it reads the head of a request, has package proxy handle it, and sends the response in
// the framing that the client understands. A connection is the [forward.Downstream] of its requests.
//
// It does not own the wire format (http1), connections to backends or the choice of a response (forward).
//
// A connection has one goroutine and one request at a time. Its exchange and its buffers are pooled; an idle connection has none, and after a while
// no goroutine either.
//
// Order of calls: New for each listener, Serve for every connection, and again the function that it returns.
package http1conn
