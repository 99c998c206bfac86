// Package http2conn serves HTTP/2 on client connections. Package http2 speaks the protocol; a stream here is one request, and the
// [forward.Downstream] of its exchange. A request is parsed and a response read as in HTTP/1.1, so that the rules are the same for all clients.
//
// Order of calls: NewServer for each listener, Serve or ServeTLS for every connection; Leave and Cut at any time.
package http2conn
