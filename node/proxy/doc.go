// Package proxy handles requests: from the head that a client has sent to the last byte of the response. It looks up the route, makes
// attempts at backends, retries them, and hands upgraded connections to a tunnel.
//
// It does not own the client's connection and its protocol (http1conn, http2conn, http3conn), the choice of a backend (selection), backends and their
// connections (upstream), time limits (deadline) or the bytes after an upgrade (tunnel). It does not switch generations: each request pins one
// through Source and keeps it to its end.
//
// An [Exchange] is one request and its response. The client's side of it is a [Downstream]: an HTTP/1 connection, or a stream of HTTP/2 or HTTP/3. An exchange has
// large buffers, so that its owner pools it; idle connections have none.
//
// A request has one goroutine. A second one, of its upload, exists only while a body is sent that did not come with the head, since a backend
// may respond before the body ends.
//
// Order of calls: New once; for each generation NewRoute for every route, and a Table of them. For each request Attach, parse the head into Request,
// and Handle, or Reject if the head is invalid; then Detach, or the next request of the connection.
package proxy
