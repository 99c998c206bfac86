// Package dnsrecords updates DNS records through RFC 2136 dynamic updates, Cloudflare's API or the operator's
// hook program. It stores nothing and starts no goroutine that outlives a call.
package dnsrecords

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Provider updates DNS records. Names have no trailing dot. Error messages are intended for the operator.
type Provider interface {
	// Present adds a TXT record. The name's other TXT records are kept.
	Present(ctx context.Context, name, value string) error
	// Cleanup removes a TXT record added by Present. A missing record is not an error.
	Cleanup(ctx context.Context, name, value string) error
	// Replace sets a name's addresses for one family, or removes them if next is empty. It changes nothing and
	// returns a [ForeignRecordError] if the current addresses match neither next nor any of the previously published
	// sets in earlier.
	Replace(ctx context.Context, name string, family Family, next Set, earlier ...[]netip.Addr) error
}

// ErrNoZone is returned for a name that is in none of the provider's zones.
var ErrNoZone = errors.New("no zone of the DNS provider contains the name")

// Family is an address record type.
type Family string

const (
	IPv4 Family = "A"
	IPv6 Family = "AAAA"
)

// FamilyOf returns the record type of an address.
func FamilyOf(a netip.Addr) Family {
	if a.Unmap().Is4() {
		return IPv4
	}
	return IPv6
}

// Set is an RRset of A or AAAA records.
type Set struct {
	Addresses []netip.Addr
	// TTL is rounded down to seconds.
	TTL time.Duration
}

// ForeignRecordError is returned for a name whose records were created by someone else.
type ForeignRecordError struct {
	Name string
	// Records lists the existing records, such as "A 192.0.2.1" or "CNAME www.example.net".
	Records []string
}

func (e *ForeignRecordError) Error() string {
	return fmt.Sprintf("%s has records that PyServe did not create (%s): remove them to let the cluster manage the name",
		e.Name, strings.Join(e.Records, ", "))
}
