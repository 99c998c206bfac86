// Package tracing records request spans and exports them to an OpenTelemetry collector.
//
// A traced request has a server span, and a client span for each backend attempt. The backend receives the attempt's
// span as its parent in traceparent (https://www.w3.org/TR/trace-context/). Finished spans are encoded as OTLP into a
// bounded queue, which a background goroutine exports. A slow or unreachable collector causes dropped spans, which are
// counted, but never delays a request.
//
// The caller describes routes, backends and failures in [RequestSpan] and [AttemptSpan].
//
// Call NewExporter, then SetCollector before the first traced request. For each request, call Policy.Begin, then
// BeginAttempt and EndAttempt for every attempt, then End. Call Exporter.Close after the last request.
package tracing
