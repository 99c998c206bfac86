// Package http2conn serves HTTP/2 on client connections, on top of package http2. Each stream is one request
// and the [proxy.Downstream] of its exchange. Messages are converted to and from HTTP/1.1, so the same rules
// apply to all clients.
//
// Call [NewServer] per listener, then Serve or ServeTLS per connection. Leave and Cut may be called at any
// time.
package http2conn
