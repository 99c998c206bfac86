// Package http3conn serves HTTP/3 (RFC 9114) on QUIC connections. A stream is one request, and the [forward.Downstream] of its exchange.
//
// It does not own UDP sockets or the TLS handshake (package listener), and does not speak QUIC itself (quic-go). Frames are read and written
// here. Header sections are compressed without a dynamic table, so that streams do not wait for each other.
//
// Order of calls: NewServer for each listener, Serve for every connection; Leave and Cut at any time.
package http3conn
