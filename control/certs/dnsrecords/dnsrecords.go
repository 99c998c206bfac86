// Package dnsrecords changes the records of a DNS zone: by dynamic updates to the zone's primary server, or with a program of the operator.
// It keeps no state and starts no goroutines that outlive a call.
package dnsrecords

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Provider changes records. Names are host names without a final dot. An error is one sentence for the operator.
type Provider interface {
	// Present adds a TXT record. Other TXT records of the name stay.
	Present(ctx context.Context, name, value string) error
	// Cleanup removes a TXT record that Present has added. A missing record is no error.
	Cleanup(ctx context.Context, name, value string) error
	// Replace replaces the addresses of a name, of one family. Without next.Addresses it removes them. It returns a
	// [TakenError] and changes nothing if the name has other addresses than next or one of the earlier sets.
	Replace(ctx context.Context, name string, family Family, next Set, earlier ...[]netip.Addr) error
}

// Family is a type of address records.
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

// Set is the addresses of a name.
type Set struct {
	Addresses []netip.Addr
	// TTL is how long resolvers may keep them. It is rounded down to seconds.
	TTL time.Duration
}

// TakenError means that somebody else has set the records of a name.
type TakenError struct {
	Name string
	// Records is what the name has, such as "A 192.0.2.1" or "CNAME www.example.net".
	Records []string
}

func (e *TakenError) Error() string {
	return fmt.Sprintf("%s has records that PyServe did not create (%s): remove them if the cluster is to keep the addresses", e.Name, strings.Join(e.Records, ", "))
}
