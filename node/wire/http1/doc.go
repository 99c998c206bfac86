// Package http1 parses and writes HTTP/1.1 messages. It parses heads and decodes bodies in the caller's
// buffer, and appends heads and chunks to a buffer. It does no I/O.
//
// The parser is strict: it rejects ambiguous messages, which could be used for request smuggling. From
// backends it also accepts common, unambiguous deviations. ../DESIGN.md lists them. It recognizes the HTTP/2
// preface, and rejects HTTP/2 names and values that would span several lines in HTTP/1.
//
// To read a message, call [Request.Reset] or [Response.Reset], then call Parse after each read, with all
// bytes since the start of the message, until it returns the length of the head. Parse does not rescan input.
// The bytes may move between calls but not after the last one, because the head refers to them. A proxy
// copies the headers in one pass over [Fields.List], skipping those marked [Field.Hop].
//
// Next, call [Body.Reset] while the head is still valid, and [Body.Next] or [Body.NextRaw] until [Body.Done],
// or [Body.EOF] if the connection closes first. Bytes after the body are not consumed.
//
// To write a head, call [AppendRequestLine] or [AppendStatusLine], then [AppendField] or [Fields.AppendLine],
// then [AppendHeadEnd]. To write a chunk, call [PutChunkHeader] or [AppendChunkHeader], add the data and call
// [AppendChunkEnd]. Finish with [AppendLastChunk], any trailers and [AppendHeadEnd].
//
// All parse errors are of type [Reason]. The package does not allocate in steady state. Its functions are
// safe for concurrent use; its types are not.
package http1
