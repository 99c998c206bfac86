// Package model defines a parsed config as nodes and control nodes use it: resources, conditions, templates and
// timeouts. It does not parse YAML; package config does.
package model

import (
	"crypto/sha256"
	"iter"
	"maps"
	"net"
	"strconv"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Kind names a type of resource in manifests, changes and logs.
type Kind string

const (
	KindListener    Kind = "listener"
	KindCertificate Kind = "certificate"
	KindRoute       Kind = "route"
	KindPool        Kind = "pool"
	// KindOption is an option that the bundle uses and that 0.1.0 does not have; see [NewerOptions]. Its body is empty.
	KindOption Kind = "option"
	// KindFile is a file that routes refer to by its name, the SHA-256 of its content in hexadecimal. Its body is the normalized text, not a message.
	KindFile Kind = "file"
	// KindDNS is the resource of `server.dns`. Only controls use it.
	KindDNS Kind = "dns"
	// KindACME is the resource of `ssl.acme`. Only controls use it.
	KindACME Kind = "acme"
	// KindRollout is the resource of `server.rollout`. Only controls use it.
	KindRollout Kind = "rollout"
	// KindText is a text that routes share.
	KindText Kind = "text"
)

const (
	// ListenerName is the name of the main listener's resource.
	ListenerName = "default"
	// MainListener is the name that users write for it.
	MainListener = "main"
	// PlainListenerName is the name of the listener of server.http_port.
	PlainListenerName = "http"
)

// DNSName is the name of the resource of a document's `server.dns`.
const DNSName = "default"

// RolloutName is the name of the resource of a document's `server.rollout`.
const RolloutName = "default"

// ACMEName is the name of the resource of a document's `ssl.acme`.
const ACMEName = "default"

// CertificateName is the name of the certificate in a document's ssl section.
const CertificateName = "default"

// Resources are the parsed and validated content of a document, with all defaults except timeouts (see [TimeoutsOf]).
// They are immutable and safe for concurrent use. The zero value has no listener; no document yields it.
type Resources struct {
	// Listener is the main listener.
	Listener *resourcev1.Listener
	// FurtherListeners are the others, by name. Nil: there are none.
	FurtherListeners map[string]*resourcev1.Listener

	Certificates map[string]*resourcev1.Certificate
	Routes       map[string]*resourcev1.Route
	Pools        map[string]*resourcev1.Pool
	// Files are the resources of kind file, by name. Nil: there are none. They have hashes of passwords, so that operators must not see them.
	Files   map[string][]byte
	Texts   map[string]*resourcev1.Text // that routes refer to; nil: there are none
	DNS     *resourcev1.DnsRecords      // nil: the cluster keeps no records
	ACME    *resourcev1.Acme            // nil: control gets no certificates
	Rollout *resourcev1.Rollout         // nil: the default
	// Secrets are the texts that the document takes from files. A bundle does not mark them: see [SecretsOf].
	Secrets Secrets
	// ControlSecrets are the files that only controls need, by their SHA-256, which the resources contain. They are not in a bundle.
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

// HasTLS reports whether a listener speaks TLS.
func HasTLS(l *resourcev1.Listener) bool { return l.GetCertificate() != "" || l.GetAcme() }

// ShownListener returns the name of a listener for users.
func ShownListener(resource string) string {
	if resource == ListenerName {
		return MainListener
	}
	return resource
}

// BackendAddress returns the host:port of a backend, with brackets around an IPv6 address, or "unix:" and the path of its
// socket. It names the backend in status and logs.
func BackendAddress(b *resourcev1.Backend) string {
	if b.GetSocket() != "" {
		return SocketScheme + b.GetSocket()
	}
	return net.JoinHostPort(b.GetHost(), strconv.FormatUint(uint64(b.GetPort()), 10))
}

// ControlSecret returns the control-only file with this SHA-256, or nil.
func (r *Resources) ControlSecret(sum []byte) []byte {
	if len(sum) != sha256.Size {
		return nil
	}
	return r.ControlSecrets[[sha256.Size]byte(sum)]
}

var ClientAuthModes = map[resourcev1.ClientAuthMode]string{
	resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUEST: "request",
	resourcev1.ClientAuthMode_CLIENT_AUTH_MODE_REQUIRE: "require",
}

// FilesOf returns the names of the resources of kind file that a route uses. Empty names are for files that it does not use.
func FilesOf(route *resourcev1.Route) []string {
	if route.GetAuth() == nil && route.GetIp() == nil {
		return nil
	}
	auth, ip := route.GetAuth(), route.GetIp()
	return []string{auth.GetBasic().GetUsersFile(), auth.GetJwt().GetJwksFile(), auth.GetApiKey().GetKeysFile(), ip.GetAllowFile(), ip.GetDenyFile()}
}

// SocketScheme precedes the path of a Unix socket where a host is written.
const SocketScheme = "unix:"

// MaxParts is the number of parts that a split may have.
const MaxParts = 32

// PoolsOf returns the pools of a route with their part numbers. A split route has parts from 1 on; any other route has
// one pool with the number 0. A missing pool is nil.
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

// BackendOf finds a backend of a route by its address. It returns the sum of its weights and the number of its part,
// which is 0 if the route is not split.
func (r *Resources) BackendOf(route *resourcev1.Route, address string) (weight, part uint32) {
	for number, pool := range r.PoolsOf(route) {
		for _, b := range pool.GetBackends() {
			if BackendAddress(b) == address {
				weight, part = weight+b.GetWeight(), uint32(number)
			}
		}
	}
	return weight, part
}

// AnyPool returns a pool of the route, with TLS if there is one, because all pools with TLS have the same settings.
func (r *Resources) AnyPool(route *resourcev1.Route) (found *resourcev1.Pool) {
	for _, pool := range r.PoolsOf(route) {
		if found == nil || found.GetTls() == nil {
			found = pool
		}
	}
	return found
}
