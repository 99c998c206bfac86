// Package requesthead converts the fields of an HTTP/2 or HTTP/3 request into a head of HTTP/1.1. The parser of HTTP/1.1 then decides for all
// protocols what is rejected, and no field can become two lines on the way to a backend (RFC 9113 section 10.3, RFC 9114 section 10.3).
//
// The package does not decode compressed fields, and does not parse the head that it returns.
//
// Order of calls: Add for each field in the order in which they came, then Builder.Finish; Builder.Reset before the next request. Trailers have
// the same order.
package requesthead
