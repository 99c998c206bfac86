// Package http2 implements HTTP/2 (RFC 9113): framing, header compression, streams and flow control. It does
// not open connections.
//
// A [Client] is a connection to a backend, and a [Server] is a connection from a client. Both are safe for
// concurrent use. Each connection has a reader goroutine, and a writer goroutine while frames are queued.
package http2
