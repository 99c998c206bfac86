// Package upstream manages backends, with their health verdicts, connections and counters, and the pools that
// select among them. The registry outlives generations, so an unchanged backend keeps its verdict and
// connections across an apply. Package health probes backends through the registry's hooks.
//
// An IP address or Unix socket is one Backend. A host name, SRV name or service is a Backend with endpoints, each
// of which is a Backend too, with its own verdict and connections. Endpoints change between generations, through
// package dns or Registry.SetEndpoints. Pools select endpoints, and requests never wait for a change.
//
// Idle connections are reused most recent first, so that surplus ones time out.
//
// Call NewRegistry once. For each generation, Acquire its backends and create pools with NewPool. For each
// request, Select a backend, Take or Open a connection, and finish with Keep or Close. When a generation is
// done, Close its pools and Release each acquired backend. Finally, call Registry.Close.
package upstream

import (
	"fmt"
	"time"

	"github.com/pyserve/pyserve/node/upstream/dns"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Spec describes a backend. All fields are part of the backend's identity: the same address with two different
// health checks yields two backends, because a verdict applies to a single health check.
type Spec struct {
	// Host is an IP address (IPv6 without brackets) or a host name. TLS certificates are verified against it.
	Host string
	// Port is in the range 1 to 65535.
	Port uint32
	// Socket is a Unix socket path, used instead of Host and Port. It denotes a different server on each
	// node.
	Socket string
	// Discovery, if non-nil, supplies the endpoints instead of Host and Port. Host is then used only for the Host
	// header and TLS.
	Discovery *Discovery
	// TLS enables TLS if non-nil. An empty message trusts the system CAs.
	TLS *resourcev1.BackendTls
	// CheckOnlyTLS holds the TLS settings for probes of a backend that otherwise uses no TLS. It is nil if TLS is set.
	CheckOnlyTLS *resourcev1.BackendTls
	// Check is the optional health check. This package uses only its port, ssl and host, to dial for probes.
	Check *resourcev1.HealthCheck
	// HTTP2 is the HTTP/2 mode. The caller chooses between Open and OpenStream for each request.
	HTTP2 resourcev1.Http2
	// ProxyProtocol, if set, starts every connection with a PROXY protocol header; see Identity.ProxyHeader.
	ProxyProtocol resourcev1.ProxyProtocol
	// TCP marks a backend of a TCP route. Such a backend receives no client connections until it first passes
	// its health check, and no ALPN protocols are offered to it.
	TCP bool
	// NoLocal fails connections to loopback, link-local and unspecified addresses with ErrLocalAddress.
	NoLocal bool
}

// Discovery describes a backend whose endpoints are discovered. Exactly one of SRV and Key is set.
type Discovery struct {
	// Address names the backend in status and logs.
	Address string
	// SRV is the name of the SRV records. It determines Spec.Host.
	SRV string
	// Key identifies the endpoint list in calls to Registry.SetEndpoints.
	Key string
}

// Identity identifies the TLS server name and client that a connection is opened for. The zero value selects
// the configured name: BackendTls.server_name or the host.
type Identity struct {
	// Name is the SNI name, normalized as by route.CanonicalHost. It is not retained.
	Name []byte
	// Accepted is a comma-separated list of additional names that the certificate may match.
	Accepted string
	// ProxyHeader is the PROXY protocol header sent to a backend with Spec.ProxyProtocol. A connection is reused
	// only for an identical header. If ProxyHeader is empty, the backend receives a header that marks the
	// connection as initiated by the proxy.
	ProxyHeader string

	offer offer
}

// Protocol is the HTTP version to use for a request.
type Protocol uint8

const (
	HTTP1 Protocol = iota // HTTP/1.1
	HTTP2                 // HTTP/2, whether or not the backend offers it by ALPN
	// Negotiated is the version selected by ALPN, or HTTP/1.1 without TLS.
	Negotiated
)

// SpecError describes an invalid Spec.
type SpecError struct {
	// Field is the config key: "host", "port", "tls.ca_file", "tls.cert_file" or "tls.key_file".
	Field  string
	Reason string
}

func (e *SpecError) Error() string { return e.Field + ": " + e.Reason }

// ResolveError means that a backend's host name has no known addresses.
type ResolveError = dns.Error

// DialError means that name lookup, connect or the TLS handshake failed. Nothing was sent, so any request may
// be retried.
type DialError struct {
	// Address is the endpoint's address, which must not be shown to clients.
	Address string
	Err     error

	handshake bool // the TLS handshake failed
}

func (e *DialError) Error() string { return fmt.Sprintf("connecting to %s: %v", e.Address, e.Err) }

// Unwrap returns the underlying error.
func (e *DialError) Unwrap() error { return e.Err }

// State is the health of a backend.
type State uint8

const (
	// Unknown backends receive requests, so that a new config works before its first probes finish. Backends
	// with Spec.TCP are the exception.
	Unknown State = iota
	// Healthy backends receive requests.
	Healthy
	// Unhealthy backends receive no requests, unless their pool fails open.
	Unhealthy
)

// String returns the name used in text and JSON output.
func (s State) String() string {
	switch s {
	case Unknown:
		return "unknown"
	case Healthy:
		return "healthy"
	case Unhealthy:
		return "unhealthy"
	default:
		return fmt.Sprintf("state %d", s)
	}
}

// Verdict is a backend's health state and the reason for that state.
type Verdict struct {
	State State
	// Reason is an optional short explanation, such as "connection refused".
	Reason string
	// Since is when State last changed.
	Since time.Time
}

// Counters holds totals since the backend was first acquired, plus the gauges Open and Idle. Probe
// connections are excluded.
type Counters struct {
	// Requests counts calls to CountRequest.
	Requests uint64
	// Failures counts calls to CountFailure.
	Failures uint64
	// Opened counts new connections.
	Opened uint64
	// Reused counts reuses of idle connections, including those that turn out to be stale, and additional
	// streams on HTTP/2 connections.
	Reused uint64
	// ConnectFailures counts failed dials, excluding those canceled by the client.
	ConnectFailures uint64
	// Open is the number of open connections, including idle ones.
	Open int
	// Idle is the number of idle connections.
	Idle int
}

// Add adds other to c.
func (c *Counters) Add(other Counters) {
	c.Requests += other.Requests
	c.Failures += other.Failures
	c.Opened += other.Opened
	c.Reused += other.Reused
	c.ConnectFailures += other.ConnectFailures
	c.Open += other.Open
	c.Idle += other.Idle
}
