// Package tracing records spans of requests and exports them to an OpenTelemetry collector.
//
// A traced request has a span of its own and one for each attempt at a backend. The backend gets the attempt's span as its parent, in
// traceparent (https://www.w3.org/TR/trace-context/). Spans are encoded when they end, as OTLP has them, into a queue of bounded size. A
// background goroutine sends the queue. A collector that is slow or unreachable costs spans, which are counted, and never delays a request.
//
// The package does not know routes, backends or failures: the caller describes them in [RequestSpan] and [AttemptSpan].
//
// Order of calls: NewExporter; SetCollector before the first request with a Policy; for each request Policy.Begin, BeginAttempt and EndAttempt
// for every attempt, and End; Exporter.Close after the last request.
package tracing
