package model

import (
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// MaxEndpoints is the maximum number of endpoints of one backend.
const MaxEndpoints = 10_000

// MaxContainers is the maximum number of labeled Docker containers on one host.
const MaxContainers = 1000

// EmptySourceGrace is the grace period before a discovery source's endpoints are removed after the source
// suddenly returns an empty list.
const EmptySourceGrace = 30 * time.Second

// Endpoint is one address of a backend, as reported by a discovery source.
type Endpoint struct {
	Address string // host:port
	Weight  uint32 // relative to the backend's other endpoints; 0 means 1
	State   EndpointState
}

// IsPending reports whether e has the state [EndpointPending].
func (e Endpoint) IsPending() bool { return e.State == EndpointPending }

// AllPending reports whether every endpoint is pending, which is true of an empty list.
func AllPending(endpoints []Endpoint) bool {
	return !slices.ContainsFunc(endpoints, func(e Endpoint) bool { return !e.IsPending() })
}

// EndpointState indicates whether an endpoint should receive requests, according to its discovery source.
type EndpointState uint8

const (
	// EndpointActive endpoints receive requests while they are healthy.
	EndpointActive EndpointState = iota
	// EndpointPending endpoints are health checked and keep their tunnels, but receive no requests. They
	// are new members of a deploy, or their source reports that they are not ready.
	EndpointPending
	// EndpointTerminating endpoints are shutting down. They receive requests only if no active endpoint is healthy.
	EndpointTerminating
	// EndpointMissing endpoints belong to a discovery source that suddenly returned an empty list. They receive
	// requests while they are healthy, until the control plane removes them after a grace period.
	EndpointMissing
	// EndpointCanary endpoints are active, and receive the share of their weight under every balancing policy.
	EndpointCanary
)

// ReplacedWeight marks a pending endpoint as an old member in the last phase of a deploy. It receives
// the requests that the canaries cannot serve. It is not a state, because older nodes treat unknown
// states as active.
const ReplacedWeight = math.MaxUint32

// WithoutCanary returns the endpoints for a node that cannot learn how a deploy ends. The old members
// are active again, and the new ones serve while no old one is healthy. It returns nil if no deploy is
// running.
func WithoutCanary(endpoints []Endpoint) []Endpoint {
	if !slices.ContainsFunc(endpoints, func(e Endpoint) bool { return e.State == EndpointCanary }) {
		return nil
	}
	endpoints = slices.Clone(endpoints)
	for i := range endpoints {
		switch e := &endpoints[i]; {
		case e.State == EndpointCanary:
			e.State = EndpointTerminating
		case e.State == EndpointPending && e.Weight == ReplacedWeight:
			e.State, e.Weight = EndpointActive, 0
		}
	}
	return endpoints
}

// DiscoveryKey identifies the endpoint list that the control plane supplies for b. It is the backend's address plus
// any Consul filters or port, or "" if nodes resolve the endpoints themselves.
func DiscoveryKey(b *resourcev1.Backend) string {
	switch {
	case len(b.GetConsul().GetTags()) > 0 || b.GetConsul().GetWarning():
		query := url.Values{"tag": b.GetConsul().GetTags()}
		if b.GetConsul().GetWarning() {
			query.Set("warning", "true")
		}
		return BackendAddress(b) + "?" + query.Encode()
	case b.GetKubernetes().GetPort() != "":
		return BackendAddress(b) + ":" + b.GetKubernetes().GetPort()
	case b.GetConsul() != nil, b.GetKubernetes() != nil, b.GetService() != "":
		return BackendAddress(b)
	}
	return ""
}

// CheckServiceName validates the name of a service, including a Consul service.
func CheckServiceName(name string) error {
	const punctuation = "-_."
	invalid := func(c rune) bool { return c > 0x7F || !IsUnreserved(byte(c)) || c == '~' }
	if name == "" || len(name) > 128 || strings.ContainsFunc(name, invalid) || strings.Contains(punctuation, name[:1]) {
		return fmt.Errorf("invalid service name %.140q: use 1 to 128 letters, digits and %q, starting with a letter or digit",
			name, punctuation)
	}
	return nil
}

// ReportedAddress returns the address under which nodes report a backend. part is the 1-based index of the
// route's split entry, or 0 if there is no split. In a traffic split, the address includes the tags or port from
// DiscoveryKey, since the entries may be otherwise identical.
func ReportedAddress(b *resourcev1.Backend, part int) string {
	if key := DiscoveryKey(b); key != "" && part > 0 {
		return key
	}
	return BackendAddress(b)
}

// PartSuffix is appended to the reported address of a backend that an earlier part of the split also has. Its
// weight, TLS settings and health can differ between parts.
func PartSuffix(part int) string { return " [part " + strconv.Itoa(part) + "]" }

// IsBackendName reports whether address has the form that BackendAddress gives a socket, SRV name or service.
func IsBackendName(address string) bool {
	kind, name, _ := strings.Cut(address, ":")
	return name != "" && slices.Contains([]string{"unix", "srv", "consul", "kubernetes", "service"}, kind)
}
