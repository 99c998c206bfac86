// Package accesslog writes the access log: one line for each request. Log formats an entry, queues the line and returns; a
// background goroutine writes the lines. Log neither blocks nor, normally, allocates. If the queue is full or a write fails,
// entries are dropped and counted. A slow or full disk costs log lines, never a request.
//
// The package does not decide which requests are logged, and it exports no metrics itself: see [Log.Dropped] and
// [Log.Written]. It does not compress or sync files. Written lines survive a crash of the process, but not of the
// machine.
//
// Pass [New] a [File] or any other io.Writer, and close the Log before the writer.
//
// # One entry, one line
//
// Most values come from clients. They are escaped, so that an entry is always one line and contains no control characters.
// A value longer than Options.MaxValue is truncated and ends in "…".
//
// Text is the combined log format, followed by key=value pairs. All of them are always present, in this order:
//
//	192.0.2.7 - - [23/Nov/2026:19:01:43 +0000] "GET /a?b=1 HTTP/1.1" 200 512 "https://example.com/" "curl/8.9"
//	    host="example.com" route="/a" backend="10.0.0.1:3000" request_id="0f1e2d3c" class="-" took=0.001234
//	    upstream_took=0.001100 received=0 retries=0 part=0 grpc_status=- listener=main trace_id=-
//
// (on one line). Times are in UTC. took and upstream_took are in seconds. received and sent (the number after
// the status) are body bytes. The third field is the authenticated user. An empty value is "-". Status 000
// means that the request was aborted without a response. Quotes, backslashes and bytes other than printable
// ASCII are written as \xNN, as are spaces in the request line and user name. The "…" of truncated values is
// the only non-ASCII character.
//
// The remaining fields of [Entry] follow unless they are empty or zero. endpoint is also omitted if it equals backend.
//
// JSON is one object per line, with all fields of [Entry] in order:
//
//	{"time":"2026-11-23T19:01:43.123456Z","client":"192.0.2.7","method":"GET",…,"status":200,…,"took":0.001234,…}
//
// Characters that are not printable are written as \uNNNN, including line separators and characters that change the text
// direction. JSON cannot represent bytes that are not valid UTF-8: each becomes \ufffd. Only Text preserves them.
//
// With Options.Fields, a line contains only the listed fields, in order, as JSON keys or name=value pairs.
//
// # Rotation
//
// About once a second, the log checks whether its path still refers to the open file, and otherwise reopens the path. So
// logrotate needs no postrotate script. Until then, lines go to the renamed file, so use delaycompress. The file is opened
// in append mode, so copytruncate works as well. With [File.RotateAt], the log renames the file itself.
package accesslog
