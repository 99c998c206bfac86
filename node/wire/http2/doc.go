// Package http2 speaks HTTP/2 (RFC 9113): frames, header compression, streams and flow control. It has no policy, and opens no connections.
//
// A [Client] is a connection to a backend, and a [Server] one to a client. Their methods and those of different streams may be called concurrently.
// One goroutine reads a connection, and one writes what the streams send while there is something to write.
package http2
