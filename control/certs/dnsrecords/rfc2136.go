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

// Update sends dynamic updates (RFC 2136), signed with a shared key (TSIG, RFC 8945).
type Update struct {
	// Server is the host:port of the zone's primary server.
	Server string
	Zone   string
	// Key is the name of the key, Secret its value in base64, and Algorithm one such as "hmac-sha256".
	Key, Secret, Algorithm string
}

// updateTimeout bounds each message to the server, including the connection.
const updateTimeout = 10 * time.Second

// presentTTL is the TTL of TXT records. An authority asks the zone's own servers, so it only matters for a corrected one.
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

// replaceAttempts is how often Replace starts again because somebody changed the records meanwhile.
const replaceAttempts = 3

// Replace implements [Provider]. The update names the records that it replaces as a prerequisite, so that the server refuses it if they have
// just changed.
func (u *Update) Replace(ctx context.Context, name string, family Family, next Set, earlier ...[]netip.Addr) error {
	var err error
	for range replaceAttempts {
		var current []netip.Addr
		if current, err = u.addresses(ctx, name, family); err != nil {
			return err
		}
		isCurrent := func(set []netip.Addr) bool { return sameAddresses(set, current) }
		if len(current) > 0 && !isCurrent(next.Addresses) && !slices.ContainsFunc(earlier, isCurrent) {
			return &TakenError{name, texts(family, current)}
		}
		m := u.message()
		m.RRsetNotUsed([]dns.RR{&dns.CNAME{Hdr: header(name, dns.TypeCNAME, 0)}}) // the server would ignore addresses beside a CNAME
		if len(current) > 0 {
			m.Used(records(name, current, 0))
		} else {
			m.RRsetNotUsed([]dns.RR{emptyRecord(name, family)})
		}
		m.RemoveRRset([]dns.RR{emptyRecord(name, family)})
		m.Insert(records(name, next.Addresses, next.TTL))
		if err = u.update(ctx, m, name); !errors.Is(err, errPrerequisite) {
			return err
		}
	}
	return fmt.Errorf("%s: %w", name, err)
}

// errPrerequisite means that the records are not those that the update named.
var errPrerequisite = errors.New("the records change all the time")

// addresses returns the addresses that the server has for a name, or a [TakenError] if the name has a CNAME.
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
		if !strings.EqualFold(rr.Header().Name, dns.Fqdn(name)) {
			continue
		}
		switch rr := rr.(type) {
		case *dns.CNAME:
			return nil, &TakenError{name, []string{"CNAME " + strings.TrimSuffix(rr.Target, ".")}}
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

// exchange uses TCP: a signed set of many addresses does not fit into a datagram, and a lost datagram would leave open whether the update was
// made.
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
		return response, nil // its signature does not match either
	case err != nil:
		return nil, fmt.Errorf("the DNS server %s: %w", u.Server, err)
	}
	return response, nil
}

// refused describes a response with an error.
func (u *Update) refused(response *dns.Msg, name string) error {
	var reason string
	code := response.Rcode
	if signature := response.IsTsig(); signature != nil && signature.Error != dns.RcodeSuccess {
		code = int(signature.Error)
	}
	switch code {
	case dns.RcodeBadKey:
		reason = fmt.Sprintf("it has no key %q with algorithm %s: compare key and algorithm with its configuration", u.Key, u.Algorithm)
	case dns.RcodeBadSig:
		reason = fmt.Sprintf("the secret of key %q is another one there: copy it again", u.Key)
	case dns.RcodeBadTime:
		reason = "its clock and that of this control differ by more than five minutes: set the clocks"
	case dns.RcodeNotAuth, dns.RcodeNotZone:
		reason = fmt.Sprintf("it is not the primary server of zone %q: correct server or zone", u.Zone)
	case dns.RcodeRefused:
		reason = fmt.Sprintf("key %q may not change this name: allow it in the server's update policy", u.Key)
	default:
		reason = cmp.Or(dns.RcodeToString[code], fmt.Sprintf("error %d", code))
	}
	return fmt.Errorf("the DNS server %s refuses to change %s: %s", u.Server, name, reason)
}

func header(name string, kind uint16, ttl time.Duration) dns.RR_Header {
	return dns.RR_Header{Name: dns.Fqdn(name), Rrtype: kind, Class: dns.ClassINET, Ttl: uint32(ttl / time.Second)}
}

func txt(name, value string) dns.RR {
	return &dns.TXT{Hdr: header(name, dns.TypeTXT, presentTTL*time.Second), Txt: []string{value}}
}

// emptyRecord names a set of records. Only its header counts.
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

// sameAddresses compares without regard to the order.
func sameAddresses(a, b []netip.Addr) bool {
	return slices.Equal(slices.SortedFunc(slices.Values(a), netip.Addr.Compare), slices.SortedFunc(slices.Values(b), netip.Addr.Compare))
}

func texts(family Family, addresses []netip.Addr) (out []string) {
	for _, a := range addresses {
		out = append(out, string(family)+" "+a.String())
	}
	return out
}
