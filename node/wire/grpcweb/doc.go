// Package grpcweb translates the browser protocols gRPC-Web (binary and base64) and Connect (unary and
// streaming) to and from gRPC. Browsers cannot use gRPC directly because they do not expose trailers.
//
// The package converts framing, headers, statuses and errors. Messages pass through unchanged, since their
// types are unknown.
//
// Call [Of] and [Check] for each request, then [NewConn] for each attempt. [ErrorResponse] formats the
// proxy's error responses.
package grpcweb
