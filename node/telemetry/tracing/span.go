package tracing

import (
	"strings"
	"time"
)

// RequestSpan describes a request using OpenTelemetry's HTTP server conventions. Empty values are omitted.
type RequestSpan struct {
	Method, Scheme, Host, Path, UserAgent, RequestID []byte
	// Version is the HTTP version, such as "1.1".
	Version string
	Client  string
	// Rule is the route's path and Route is its name. Both are empty if no route matched.
	Rule, Route, Listener string
	// Status is 0 if no response was sent.
	Status int
	// GRPCStatus is the name of the gRPC status code.
	GRPCStatus string
	// Failure is the error.type attribute, and Message is the status message.
	Failure, Message string
}

// AttemptSpan describes a backend attempt using OpenTelemetry's HTTP client conventions.
type AttemptSpan struct {
	// Number is the 1-based attempt number.
	Number       int
	Method, Path []byte
	// Address is host:port. Host and Port are its parts; the port is 0 for a Unix socket.
	Address, Host string
	Port          uint32
	Secure        bool
	// Status is 0 if the backend sent no response.
	Status           int
	GRPCStatus       string
	Failure, Message string
}

// SpanKind values.
const (
	kindServer = 2
	kindClient = 3
)

func (s *RequestSpan) append(b []byte, r *Request) []byte {
	method, known := knownMethod(s.Method)
	name := method
	if !known {
		name = "HTTP"
	}
	if s.Rule != "" {
		name += " " + s.Rule
	}
	b = appendSpanHead(b, r.trace, r.span, r.parent, name, kindServer, r.begun)
	b = appendText(b, "http.request.method", method)
	if !known {
		b = appendText(b, "http.request.method_original", s.Method)
	}
	b = appendText(b, "url.scheme", s.Scheme)
	b = appendText(b, "url.path", s.Path)
	b = appendText(b, "http.route", s.Rule)
	b = appendNumber(b, "http.response.status_code", s.Status)
	b = appendText(b, "server.address", s.Host)
	b = appendText(b, "client.address", s.Client)
	b = appendText(b, "network.protocol.version", version(s.Version))
	b = appendText(b, "user_agent.original", s.UserAgent)
	b = appendGRPC(b, s.GRPCStatus)
	b = appendText(b, "pyserve.route", s.Route)
	b = appendText(b, "pyserve.listener", s.Listener)
	b = appendText(b, "pyserve.request_id", s.RequestID)
	if r.linked.trace != (TraceID{}) {
		b = appendLink(b, r.linked)
	}
	return appendOutcome(b, s.Status, 500, s.Failure, s.Message) // a 4xx is the client's error, not the server's
}

func (s *AttemptSpan) append(b []byte, r *Request) []byte {
	method, known := knownMethod(s.Method)
	name, scheme := method, "http://"
	if !known {
		name = "HTTP"
	}
	if s.Secure {
		scheme = "https://"
	}
	b = appendSpanHead(b, r.trace, r.attempt.id, r.span, name, kindClient, r.attempt.begun)
	b = appendText(b, "http.request.method", method)
	if s.Port == 0 {
		b = appendText(b, "url.path", s.Path)
	} else {
		b = appendText(b, "url.full", scheme+s.Address+string(s.Path))
	}
	b = appendText(b, "server.address", s.Host)
	b = appendNumber(b, "server.port", int(s.Port))
	b = appendNumber(b, "http.request.resend_count", s.Number-1)
	b = appendNumber(b, "http.response.status_code", s.Status)
	b = appendGRPC(b, s.GRPCStatus)
	return appendOutcome(b, s.Status, 400, s.Failure, s.Message)
}

// version formats network.protocol.version: "2" rather than "2.0".
func version(v string) string {
	if v >= "2" {
		return strings.TrimSuffix(v, ".0")
	}
	return v
}

// knownMethod returns the method name, or _OTHER for nonstandard methods to bound cardinality.
func knownMethod(method []byte) (name string, known bool) {
	for _, name := range [...]string{"GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "QUERY", "TRACE", "CONNECT"} {
		if string(method) == name {
			return name, true
		}
	}
	return "_OTHER", false
}

func appendGRPC(b []byte, status string) []byte {
	if status == "" {
		return b
	}
	return appendText(appendText(b, "rpc.system.name", "grpc"), "rpc.response.status_code", status)
}

// appendOutcome appends a span's status and end time. An HTTP status of minError or above also counts as an error.
func appendOutcome(b []byte, status, minError int, failure, message string) []byte {
	if failure == "" && status >= minError {
		failure = statusText(status)
	}
	if failure != "" {
		b = appendStatus(appendText(b, "error.type", failure), message)
	}
	return appendEnd(b, time.Now())
}
