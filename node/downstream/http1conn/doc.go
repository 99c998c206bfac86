// Package http1conn serves HTTP/1.1 on client connections. It reads each request head, passes the request to
// package proxy, and frames the response for the client. A connection is the [proxy.Downstream] of its
// requests. The wire format is in package http1.
//
// A connection uses one goroutine and serves one request at a time. Exchanges and buffers are pooled; an idle
// connection holds none, and eventually sleeps: it releases its goroutine and everything but its session.
//
// Call [New] and run [Server.SweepSleepers] per listener, and call [Server.Serve] per connection.
package http1conn
