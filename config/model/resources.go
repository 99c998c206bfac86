// Package model defines a parsed config as nodes and control nodes use it: resources, conditions, templates and
// timeouts. It does not parse YAML; package config does.
package model

import (
	"crypto/sha256"
	"iter"
	"maps"
	"net"
	"strconv"
	"strings"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Kind identifies a resource type in manifests, diffs and logs.
type Kind string

const (
	KindListener    Kind = "listener"
	KindCertificate Kind = "certificate"
	KindRoute       Kind = "route"
	KindPool        Kind = "pool"
	// KindOption is a marker resource that records that the config uses one of the [NewerOptions]. Its body is
	// empty.
	KindOption Kind = "option"
	// KindFile is a normalized text file, named by its hex SHA-256. Its body is not a protobuf message.
	KindFile Kind = "file"
	// KindDNS, KindACME and KindRollout hold server.dns, ssl.acme and server.rollout. Only control nodes use
	// them.
	KindDNS     Kind = "dns"
	KindACME    Kind = "acme"
	KindRollout Kind = "rollout"
	// KindText is a string that routes share.
	KindText Kind = "text"
)

const (
	// ListenerName is the main listener's resource name.
	ListenerName = "default"
	// MainListener is the main listener's user-facing name.
	MainListener = "main"
	// PlainListenerName names the listener on server.http_port.
	PlainListenerName = "http"
)

// Names of the singleton resources and of the default certificate.
const (
	DNSName         = "default"
	RolloutName     = "default"
	ACMEName        = "default"
	CertificateName = "default"
)

// Resources is a parsed and validated config, with all defaults filled in except timeouts (see [TimeoutsOf]).
// It is immutable and safe for concurrent use.
type Resources struct {
	// Listener is the main listener.
	Listener *resourcev1.Listener
	// FurtherListeners holds the additional listeners by name. It may be nil.
	FurtherListeners map[string]*resourcev1.Listener

	Certificates map[string]*resourcev1.Certificate
	Routes       map[string]*resourcev1.Route
	Pools        map[string]*resourcev1.Pool
	// Files holds the file resources by name. They contain password hashes and must not be shown to
	// operators.
	Files   map[string][]byte
	Texts   map[string]*resourcev1.Text // shared by routes; may be nil
	DNS     *resourcev1.DnsRecords      // nil if DNS records are not managed
	ACME    *resourcev1.Acme            // nil if ACME is off
	Rollout *resourcev1.Rollout         // nil for the default
	Guards  Guards
	// Assertions is server.assertions, which bundles do not contain.
	Assertions []*fleetv1.Assertion
	// Secrets holds the secret values read from files. Bundles do not record which values are secret; see
	// config.SecretsOf.
	Secrets Secrets
	// ControlSecrets holds the files that only control nodes use, keyed by SHA-256. Bundles contain only the
	// hashes.
	ControlSecrets map[[sha256.Size]byte][]byte
}

// Listeners returns all listeners by name.
func (r *Resources) Listeners() map[string]*resourcev1.Listener {
	all := make(map[string]*resourcev1.Listener, 1+len(r.FurtherListeners))
	maps.Copy(all, r.FurtherListeners)
	if r.Listener != nil {
		all[ListenerName] = r.Listener
	}
	return all
}

// HasTLS reports whether a listener terminates TLS.
func HasTLS(l *resourcev1.Listener) bool {
	return l.GetCertificate() != "" || l.GetAcme() || l.GetLocalCa() != nil
}

// ListenerDisplayName returns a listener's user-facing name.
func ListenerDisplayName(resource string) string {
	if resource == ListenerName {
		return MainListener
	}
	return resource
}

// BackendAddress returns the name of a backend in status and logs: host:port, unix:PATH, srv:NAME, consul:NAME,
// kubernetes:NAMESPACE/NAME or service:NAME.
func BackendAddress(b *resourcev1.Backend) string {
	switch {
	case b.GetSocket() != "":
		return SocketScheme + b.GetSocket()
	case b.GetSrv() != "":
		return "srv:" + b.GetSrv()
	case b.GetConsul() != nil:
		return "consul:" + b.GetConsul().GetName()
	case b.GetKubernetes() != nil:
		return "kubernetes:" + b.GetKubernetes().GetNamespace() + "/" + b.GetKubernetes().GetName()
	case b.GetService() != "":
		return "service:" + b.GetService()
	}
	return net.JoinHostPort(b.GetHost(), strconv.FormatUint(uint64(b.GetPort()), 10))
}

// ControlSecret returns the entry of ControlSecrets with the given SHA-256, or nil.
func (r *Resources) ControlSecret(sum []byte) []byte {
	if len(sum) != sha256.Size {
		return nil
	}
	return r.ControlSecrets[[sha256.Size]byte(sum)]
}

var ClientAuthModes = map[resourcev1.ClientAuthMode]string{
	resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUEST: "request",
	resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUIRE: "require",

	resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_UNVERIFIED: "unverified",
}

// SocketScheme is the prefix of a Unix socket address.
const SocketScheme = "unix:"

// MaxParts is the maximum number of entries in a traffic split.
const MaxParts = 32

// KeepsShare reports whether a part's requests stay in the part even if it has no backend for them.
func KeepsShare(p *resourcev1.Part) bool { return p.GetNoFailover() || p.GetRespond() != nil }

// IsIsolatedPart reports whether the route, which may be nil, sends requests to the part with the given 1-based
// number that no other part's backends can serve.
func IsIsolatedPart(route *resourcev1.Route, number uint32) bool {
	parts := route.GetSplit()
	return number > 0 && int(number) <= len(parts) && parts[number-1].GetNoFailover() && parts[number-1].GetWeight() > 0
}

// PoolsOf yields each of a route's pools with the 1-based index of its traffic split entry, or 0 if the route
// has no split. A missing pool is yielded as nil.
func (r *Resources) PoolsOf(route *resourcev1.Route) iter.Seq2[int, *resourcev1.Pool] {
	return func(yield func(int, *resourcev1.Pool) bool) {
		if len(route.GetSplit()) == 0 {
			yield(0, r.Pools[route.GetPool()])
			return
		}
		for i, p := range route.GetSplit() {
			if !yield(i+1, r.Pools[p.GetPool()]) {
				return
			}
		}
	}
}

// BackendOf returns the total weight of the route's backend with a reported address, and the number of the split
// entry that contains the backend.
func (r *Resources) BackendOf(route *resourcev1.Route, address string) (weight, part uint32) {
	for number, pool := range r.PoolsOf(route) {
		plain := strings.TrimSuffix(address, PartSuffix(number))
		for _, b := range pool.GetBackends() {
			if ReportedAddress(b, number) == plain {
				weight, part = weight+b.GetWeight(), uint32(number)
			}
		}
		if part > 0 {
			break
		}
	}
	return weight, part
}

// AnyPool returns one of the route's pools, preferring a pool with TLS, and then a pool with backends. Such pools
// differ only in their backends and TLS settings.
func (r *Resources) AnyPool(route *resourcev1.Route) (found *resourcev1.Pool) {
	for _, pool := range r.PoolsOf(route) {
		if found == nil || found.GetTls() == nil && len(pool.GetBackends()) > 0 {
			found = pool
		}
	}
	return found
}
