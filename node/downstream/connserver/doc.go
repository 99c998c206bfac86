// Package connserver serves HTTP on the connections of one listener. It counts them, hands each to the package of its protocol (http1conn, http2conn
// or http3conn), and ends them: those that are idle when there are too many, and all of them in a drain.
//
// It does not own listening sockets (listener) or requests (forward).
//
// Order of calls: New for each listener, Serve, ServeHTTP2 or ServeHTTP3 for every connection, and Drain.
package connserver
