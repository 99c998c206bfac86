// Package acme gets and renews certificates from ACME authorities (RFC 8555) for the whole cluster. The leading control runs
// one [Engine]. What is needed to continue an order is stored before the next step, so that a new leader takes the order up.
//
// The package stores challenges and certificates; it does not deliver them to nodes, and it does not decide which names need
// a certificate.
//
// The order of calls: [New], [Engine.Run] while this control leads, [Engine.States] at any time.
package acme

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/journal"
)

// The kinds of challenges.
const (
	HTTP01    = "http-01"     // RFC 8555 section 8.3
	TLSALPN01 = "tls-alpn-01" // RFC 8737
	DNS01     = "dns-01"      // RFC 8555 section 8.4
)

// Settings are what the active configuration asks for. The zero value asks for no certificates.
type Settings struct {
	// Names are the names that need a certificate, each one of its own.
	Names []string
	// Email is the contact of the accounts; empty: none.
	Email string
	// Authorities are the authority and the ones to use when it fails. Required if there are names.
	Authorities []Authority
	// Challenge is the kind of challenge for all names.
	Challenge string
	// DNS changes records for dns-01; nil: DNSProblem says why there is none.
	DNS        dnsrecords.Provider
	DNSProblem string
	// Resolver is the host:port of the DNS server that knows the servers of a zone; empty: those of the system.
	Resolver string
}

// Authority is a certificate authority.
type Authority struct {
	// Directory is the URL of its directory.
	Directory string
	// Roots are the authorities in PEM that may have signed the certificate of its server; empty: those of the system.
	Roots string
	// Profile is the profile of certificates; empty: the authority's default.
	Profile string
	// KeyID and MACKey bind the account to one that exists there. MACKey is in base64url without padding.
	KeyID, MACKey string
}

// Store has the entries that all controls share.
type Store interface {
	// Get returns the value of an entry, or nil. It must not be modified.
	Get(key string) []byte
	// All returns the entries whose key begins with prefix.
	All(prefix string) iter.Seq2[string, []byte]
	// Put replaces the value previous of an entry; nil is no entry. It fails with [ErrConflict] if the entry has another one.
	Put(ctx context.Context, key string, value, previous []byte) error
}

// ErrConflict means that another control has changed the entry.
var ErrConflict = errors.New("another control has changed the entry")

// Delivery is which nodes use an entry.
type Delivery struct {
	// Using is the number of nodes that use it.
	Using int
	// Waiting are the nodes that will, and Unsupported those whose version never does.
	Waiting, Unsupported []string
}

// Options configure an [Engine].
type Options struct {
	// Store is required.
	Store Store
	// Settings returns the current settings; false: they are not known, and nothing is done. Required.
	Settings func() (Settings, bool)
	// Changed returns a channel that is closed when the settings or the store change. Required.
	Changed func() <-chan struct{}
	// Delivery reports which connected nodes use the current value of an entry. Required.
	Delivery func(key string) Delivery
	// Published reports whether a name has the addresses of the nodes, as far as this cluster sets them; nil: it does not.
	Published func(name string) bool
	// NodeAddresses returns the public addresses of the nodes, as far as they are known; nil: none are.
	NodeAddresses func() []netip.Addr
	// Journal receives an event for each certificate and for each new problem; nil: none.
	Journal *journal.Journal
	// UserAgent names the program to the authority.
	UserAgent string
	// Logger is required.
	Logger *slog.Logger
	// Now is the clock; nil: time.Now.
	Now func() time.Time

	transport func(http.RoundTripper) http.RoundTripper // between the engine and an authority, for tests; nil: nothing
}
