// Package connserver serves HTTP on one listener's connections. It counts them, dispatches them to http1conn,
// http2conn or http3conn, closes idle ones at the connection limit, and drains them.
//
// Call [New] per listener, then Serve, ServeHTTP2 or ServeHTTP3 per connection, and finally Drain.
package connserver
