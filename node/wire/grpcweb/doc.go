// Package grpcweb translates between gRPC and the protocols in which browsers call a gRPC service: gRPC-Web, binary and in base64, and Connect, for
// unary calls and streams. Browsers cannot speak gRPC itself, because they do not show trailers to a page.
//
// It changes framing, header fields, statuses and errors. Messages pass unchanged, because the package does not know their
// types. It does not choose a backend, and has no timeouts or policy.
//
// Order of calls: [Of] and [Check] for a request, then [NewConn] for the connection of each attempt.
// [ErrorResponse] creates the proxy's error responses.
package grpcweb
