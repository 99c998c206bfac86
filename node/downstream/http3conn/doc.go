// Package http3conn serves HTTP/3 (RFC 9114) on quic-go connections accepted by package listener. Each stream
// is one request and the [proxy.Downstream] of its exchange. Framing is implemented here. QPACK runs without
// a dynamic table, so streams never block each other.
//
// Call [NewServer] per listener and [Server.Serve] per connection. Leave and Cut may be called at any time.
package http3conn
