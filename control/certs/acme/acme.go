// Package acme obtains and renews the cluster's certificates from ACME CAs (RFC 8555). The leader
// runs one [Engine], which stores an order's progress before each step so that a new leader can
// resume it. The same engine schedules the certificates of the local CA.
//
// The package stores challenges and certificates. Its caller decides which names need a certificate and delivers the
// stored entries to the nodes.
package acme

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/http"
	"net/netip"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/certs/dnsrecords"
	"github.com/pyserve/pyserve/control/journal"
)

// Challenge types.
const (
	HTTP01    = "http-01"     // RFC 8555 section 8.3
	TLSALPN01 = "tls-alpn-01" // RFC 8737
	DNS01     = "dns-01"      // RFC 8555 section 8.4
)

// Settings are the ACME settings of the active config. The zero value requests no certificates.
type Settings struct {
	// Names lists the domain names that need a certificate. Each name gets a separate certificate.
	Names []string
	// Replacements holds further names, which a certificate file covers. Each needs a certificate
	// once it is due.
	Replacements map[string]model.Replacement
	// Local is nil unless the local CA is enabled.
	Local *Local
	// List is nil unless the application supplies further names.
	List *List
	// Email is the optional contact address for ACME accounts.
	Email string
	// CAs holds the primary CA and, optionally, the fallback CA. It is required unless there are no names.
	CAs []CA
	// Challenge is the challenge type. WildcardChallenge, if set, replaces it for wildcards.
	Challenge, WildcardChallenge string
	DNS                          DNSSettings
	// OrdersPerHour limits new orders at each CA. Zero selects a pace that suits Let's Encrypt.
	OrdersPerHour uint32
}

// List holds the names from ssl.acme.hosts_url. Each must pass a pre-check before an order.
type List struct {
	// Names may overlap [Settings.Names].
	Names []string
	// Complete is false if names may be missing, in which case no further name is retired.
	Complete bool
	// Interval is the list's polling interval.
	Interval time.Duration
}

// DNSSettings configure dns-01.
type DNSSettings struct {
	// Provider updates the TXT records. If it is nil, Problem holds the reason.
	Provider dnsrecords.Provider
	Problem  string
	// ProviderID changes whenever the provider's settings change.
	ProviderID string
	// Primary (host:port) and Zone are set if the provider sends RFC 2136 updates.
	Primary, Zone string
	// Resolver (host:port), if set, handles all DNS lookups. Otherwise Primary is tried first, then the system
	// resolvers.
	Resolver string
}

// digest identifies the settings that affect the outcome of an order.
func (s Settings) digest() []byte {
	h := sha256.New()
	fmt.Fprintf(h, "%q", []string{s.Email, s.Challenge, s.DNS.Problem, s.DNS.ProviderID, s.DNS.Resolver})
	h.Write([]byte(s.WildcardChallenge)) // if empty, the digest is the same as in 0.3.0
	for _, ca := range s.CAs {
		fmt.Fprintf(h, "%q", []string{ca.Directory, ca.Roots, ca.Profile, ca.KeyID, ca.MACKey})
	}
	return h.Sum(nil)
}

// CA describes a certificate authority.
type CA struct {
	// Directory is the ACME directory URL.
	Directory string
	// Roots holds the PEM roots that verify the ACME server. If it is empty, the system roots are used.
	Roots string
	// AddSystemRoots trusts the system roots in addition to Roots.
	AddSystemRoots bool
	// Profile is the optional certificate profile.
	Profile string
	// KeyID and MACKey are the optional external account binding. MACKey is unpadded base64url.
	KeyID, MACKey string
}

// Store holds the entries that all control nodes share.
type Store interface {
	// Get returns an entry's value, or nil. The caller must not modify it.
	Get(key string) []byte
	// All returns the entries whose key starts with prefix.
	All(prefix string) iter.Seq2[string, []byte]
	// Put sets an entry if its current value equals previous, and returns [ErrConflict] otherwise. A nil
	// value denotes an absent entry.
	Put(ctx context.Context, key string, value, previous []byte) error
}

// ErrConflict is returned when an entry has changed since it was read.
var ErrConflict = errors.New("ACME store entry was modified concurrently")

// Delivery reports which nodes have received an entry.
type Delivery struct {
	// Using is the number of nodes that have acknowledged the entry.
	Using int
	// Waiting lists the nodes that have not acknowledged the entry yet. Unsupported lists the nodes whose
	// version is too old to use it.
	Waiting, Unsupported []string
}

// Options configure an [Engine].
type Options struct {
	// Store is required.
	Store Store
	// Settings returns the current settings, or false if they are unknown, which suspends the engine. Required.
	Settings func() (Settings, bool)
	// Changed returns a channel that is closed when the settings or the store change. Required.
	Changed func() <-chan struct{}
	// Delivery reports which connected nodes have an entry's current value. Required.
	Delivery func(key string) Delivery
	// Published reports whether the address records that the cluster manages for a name are up to date. Optional.
	Published func(name string) bool
	// NodeAddresses returns the nodes' public addresses, if known. Optional.
	NodeAddresses func() []netip.Addr
	// PublicAddresses is like NodeAddresses, but includes private addresses and tolerates unknown ones. Optional.
	PublicAddresses func() []netip.Addr
	// StillServed describes a certificate that is no longer renewed if a route serves its name,
	// or returns "". Optional.
	StillServed func(name string) string
	// Journal receives an event for each certificate and each new failure. Optional.
	Journal *journal.Journal
	// UserAgent is sent to the CAs.
	UserAgent string
	// Logger is required.
	Logger *slog.Logger
	// Now defaults to time.Now.
	Now func() time.Time

	// Test hooks.
	transport func(http.RoundTripper) http.RoundTripper
	dns       dnsNetwork
	hosts     hostNetwork
}
