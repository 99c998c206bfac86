// Package requesthead converts decoded HTTP/2 and HTTP/3 request headers into an HTTP/1.1 head. The HTTP/1.1
// parser then validates requests for all protocols, so a header cannot be split into two lines on the way to
// a backend (RFC 9113 section 10.3, RFC 9114 section 10.3).
//
// Call [Add] for each header in order, then [Builder.Finish], and [Builder.Reset] before the next request.
// [Trailers] works the same way.
package requesthead
