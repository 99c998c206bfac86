// Package http1 parses and writes HTTP/1.1 messages for the data plane. It parses heads and decodes bodies in the caller's
// buffer, and appends heads and chunks to a buffer.
//
// The parser is strict: it rejects messages that two parsers could read differently, because a backend could otherwise see
// another request than the proxy. From backends, it also accepts common deviations that can be read in only one way. DESIGN.md
// lists each decision.
//
// The package does not handle connections, buffers, goroutines, timeouts or policy. Its callers decide what to read, which
// fields to add or remove, and how to respond. It does not parse HTTP/2, but it recognizes the HTTP/2 preface, and it rejects
// names and values from HTTP/2 that would be several lines in HTTP/1.
//
// Order of calls for each message:
//
//  1. [Request.Reset] or [Response.Reset], then Parse with all bytes from the start of the message. Repeat Parse after each
//     read until it returns the length of the head instead of 0. Parse does not scan the same bytes again. The bytes may move
//     between calls, but not after the last one, because the head refers to them.
//  2. The properties ([Head], [Request], [Response]) and the fields ([Fields]), until the bytes are overwritten. A proxy copies
//     the fields in one pass over [Fields.List]: it skips those with [Field.Hop], handles some by [Field.ID], and copies the
//     others with [Fields.AppendLine].
//  3. [Body.Reset] with the head while its bytes are valid, then [Body.Next] or [Body.NextRaw] with the following bytes, until
//     [Body.Done]. Bytes after the body belong to the next message and are not consumed.
//  4. [Body.EOF] if the connection ends before that.
//
// To write a head: [AppendRequestLine] or [AppendStatusLine], then [AppendField] and [Fields.AppendLine], then
// [AppendHeadEnd]. To write chunks: [PutChunkHeader] or [AppendChunkHeader], the data, and [AppendChunkEnd]; at the end
// [AppendLastChunk], trailer fields, and [AppendHeadEnd].
//
// All parsing errors are a [Reason], which has a fixed text for metrics and the status of the error response. The package does
// not allocate once its structs have grown. Functions are safe for concurrent use; the types are not.
package http1
