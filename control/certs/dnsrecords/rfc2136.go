package dnsrecords

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// Update sends dynamic updates (RFC 2136), signed with TSIG (RFC 8945).
type Update struct {
	// Server is the host:port of the zone's primary server.
	Server string
	Zone   string
	// Key is the TSIG key's name, Secret is in base64, and Algorithm is a name such as "hmac-sha256".
	Key, Secret, Algorithm string
}

// updateTimeout bounds each exchange, including the dial.
const updateTimeout = 10 * time.Second

// presentTTL is the TTL of TXT records, in seconds. The value is not critical, because CAs query the
// authoritative servers.
const presentTTL = 60

// Present implements [Provider].
func (u *Update) Present(ctx context.Context, name, value string) error {
	m := u.message()
	m.Insert([]dns.RR{txt(name, value)})
	return u.update(ctx, m, name)
}

// Cleanup implements [Provider].
func (u *Update) Cleanup(ctx context.Context, name, value string) error {
	m := u.message()
	m.Remove([]dns.RR{txt(name, value)})
	return u.update(ctx, m, name)
}

// replaceAttempts is the maximum number of attempts Replace makes when the records change concurrently.
const replaceAttempts = 3

// Replace implements [Provider]. The update lists the current records as a prerequisite, so the server
// rejects it if they have changed in the meantime.
func (u *Update) Replace(ctx context.Context, name string, family Family, next Set, earlier ...[]netip.Addr) error {
	for range replaceAttempts {
		current, err := u.addresses(ctx, name, family)
		isCurrent := func(set []netip.Addr) bool { return sameAddresses(set, current) }
		taken, isTaken := errors.AsType[*ForeignRecordError](err)
		switch {
		case err != nil && !isTaken:
			return err
		case isTaken || len(current) == 0:
		case !isCurrent(next.Addresses) && !slices.ContainsFunc(earlier, isCurrent):
			taken = &ForeignRecordError{name, texts(family, current)}
		default:
			if err := u.swap(ctx, name, family, current, next); !errors.Is(err, errPrerequisite) {
				return err
			}
		}
		// The response may have been synthesized from a wildcard. Prerequisites ignore wildcards (RFC 2136
		// section 1.1.3), so this update succeeds if and only if the name itself has no records.
		if err := u.swap(ctx, name, family, nil, next); !errors.Is(err, errPrerequisite) {
			return err
		}
		if taken != nil {
			return taken
		}
	}
	return fmt.Errorf("%s: %w", name, errPrerequisite)
}

// swap sets a name's addresses to next, provided that they equal current and the name has no CNAME record.
func (u *Update) swap(ctx context.Context, name string, family Family, current []netip.Addr, next Set) error {
	m := u.message()
	m.RRsetNotUsed([]dns.RR{&dns.CNAME{Hdr: header(name, dns.TypeCNAME, 0)}}) // the server would silently ignore the update
	if len(current) > 0 {
		m.Used(records(name, current, 0))
	} else {
		m.RRsetNotUsed([]dns.RR{emptyRecord(name, family)})
	}
	m.RemoveRRset([]dns.RR{emptyRecord(name, family)})
	m.Insert(records(name, next.Addresses, next.TTL))
	return u.update(ctx, m, name)
}

// errPrerequisite is returned when an update's prerequisites are not met.
var errPrerequisite = errors.New("too many concurrent record updates")

// addresses queries a name's addresses. It returns a [ForeignRecordError] if the response is a CNAME record.
func (u *Update) addresses(ctx context.Context, name string, family Family) ([]netip.Addr, error) {
	m := new(dns.Msg)
	m.SetQuestion(dns.Fqdn(name), dns.StringToType[string(family)])
	m.RecursionDesired = false
	response, err := u.exchange(ctx, m)
	if err != nil {
		return nil, err
	}
	if response.Rcode != dns.RcodeSuccess && response.Rcode != dns.RcodeNameError {
		return nil, u.refused(response, name)
	}
	var out []netip.Addr
	for _, rr := range response.Answer {
		if dname, ok := rr.(*dns.DNAME); ok && dns.IsSubDomain(dname.Hdr.Name, dns.Fqdn(name)) {
			return nil, fmt.Errorf("%s is occluded by the DNAME record at %s", name, dname.Hdr.Name)
		}
		if !strings.EqualFold(rr.Header().Name, dns.Fqdn(name)) {
			continue
		}
		switch rr := rr.(type) {
		case *dns.CNAME:
			return nil, &ForeignRecordError{name, []string{"CNAME " + strings.TrimSuffix(rr.Target, ".")}}
		case *dns.A:
			out = appendAddress(out, rr.A)
		case *dns.AAAA:
			out = appendAddress(out, rr.AAAA)
		}
	}
	return out, nil
}

func appendAddress(to []netip.Addr, ip net.IP) []netip.Addr {
	if a, ok := netip.AddrFromSlice(ip); ok {
		return append(to, a.Unmap())
	}
	return to
}

func (u *Update) message() *dns.Msg {
	m := new(dns.Msg)
	m.SetUpdate(dns.Fqdn(u.Zone))
	return m
}

// update sends an update. It returns errPrerequisite if the prerequisites are not met.
func (u *Update) update(ctx context.Context, m *dns.Msg, name string) error {
	response, err := u.exchange(ctx, m)
	if err != nil {
		return err
	}
	switch response.Rcode {
	case dns.RcodeSuccess:
		return nil
	case dns.RcodeYXRrset, dns.RcodeNXRrset, dns.RcodeYXDomain, dns.RcodeNameError:
		return errPrerequisite
	}
	return u.refused(response, name)
}

// exchange sends m and returns the response. It uses TCP because a large signed update does not fit in a
// datagram, and a lost datagram would leave the outcome unknown.
func (u *Update) exchange(ctx context.Context, m *dns.Msg) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	client := &dns.Client{Net: "tcp", Timeout: updateTimeout}
	if u.Key != "" {
		key := dns.Fqdn(strings.ToLower(u.Key))
		client.TsigSecret = map[string]string{key: u.Secret}
		m.SetTsig(key, dns.Fqdn(u.Algorithm), 300, time.Now().Unix()) // 300 s of clock skew: RFC 8945 section 10
	}
	response, _, err := client.ExchangeContext(ctx, m, u.Server)
	switch {
	case response != nil && response.Rcode == dns.RcodeNotAuth:
		return response, nil // a TSIG error response cannot be verified
	case err != nil:
		return nil, fmt.Errorf("DNS server %s: %w", u.Server, err)
	}
	return response, nil
}

// refused converts an error response to an operator-facing error.
func (u *Update) refused(response *dns.Msg, name string) error {
	var reason string
	code := response.Rcode
	if signature := response.IsTsig(); signature != nil && signature.Error != dns.RcodeSuccess {
		code = int(signature.Error)
	}
	switch code {
	case dns.RcodeBadKey:
		reason = fmt.Sprintf("unknown key %q with algorithm %s: check key and algorithm against the server's config", u.Key, u.Algorithm)
	case dns.RcodeBadSig:
		reason = fmt.Sprintf("wrong secret for key %q: check it against the server's config", u.Key)
	case dns.RcodeBadTime:
		reason = "clock skew with this control node exceeds five minutes: synchronize the clocks"
	case dns.RcodeNotAuth, dns.RcodeNotZone:
		reason = fmt.Sprintf("not the primary server for zone %q: check the server and zone settings", u.Zone)
	case dns.RcodeRefused:
		reason = fmt.Sprintf("key %q may not change this name: allow it in the server's update policy", u.Key)
	default:
		reason = cmp.Or(dns.RcodeToString[code], fmt.Sprintf("error %d", code))
	}
	return fmt.Errorf("DNS server %s refused to update %s: %s", u.Server, name, reason)
}

func header(name string, kind uint16, ttl time.Duration) dns.RR_Header {
	return dns.RR_Header{Name: dns.Fqdn(name), Rrtype: kind, Class: dns.ClassINET, Ttl: uint32(ttl / time.Second)}
}

func txt(name, value string) dns.RR {
	return &dns.TXT{Hdr: header(name, dns.TypeTXT, presentTTL*time.Second), Txt: []string{value}}
}

// emptyRecord identifies an RRset in a prerequisite or a deletion.
func emptyRecord(name string, family Family) dns.RR {
	return &dns.ANY{Hdr: header(name, dns.StringToType[string(family)], 0)}
}

func records(name string, addresses []netip.Addr, ttl time.Duration) (out []dns.RR) {
	for _, a := range addresses {
		if a = a.Unmap(); a.Is4() {
			out = append(out, &dns.A{Hdr: header(name, dns.TypeA, ttl), A: a.AsSlice()})
		} else {
			out = append(out, &dns.AAAA{Hdr: header(name, dns.TypeAAAA, ttl), AAAA: a.AsSlice()})
		}
	}
	return out
}

// sameAddresses compares two lists, ignoring order.
func sameAddresses(a, b []netip.Addr) bool {
	sorted := func(list []netip.Addr) []netip.Addr {
		return slices.SortedFunc(slices.Values(list), netip.Addr.Compare)
	}
	return slices.Equal(sorted(a), sorted(b))
}

func texts(family Family, addresses []netip.Addr) (out []string) {
	for _, a := range addresses {
		out = append(out, string(family)+" "+a.String())
	}
	return out
}
