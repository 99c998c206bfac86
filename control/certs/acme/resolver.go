package acme

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	dnsTimeout = 5 * time.Second
	// maxAliases limits the length of a CNAME chain.
	maxAliases = 8
)

// dnsNetwork sends DNS queries. Tests replace it.
type dnsNetwork interface {
	exchange(ctx context.Context, server string, query *dns.Msg) (*dns.Msg, error)
	systemResolvers() []string
}

type systemNetwork struct{}

func (systemNetwork) exchange(ctx context.Context, server string, query *dns.Msg) (*dns.Msg, error) {
	response, _, err := (&dns.Client{Timeout: dnsTimeout}).ExchangeContext(ctx, query, server)
	if err == nil && response.Truncated {
		response, _, err = (&dns.Client{Net: "tcp", Timeout: dnsTimeout}).ExchangeContext(ctx, query, server)
	}
	return response, err
}

func (systemNetwork) systemResolvers() (servers []string) {
	if conf, err := dns.ClientConfigFromFile("/etc/resolv.conf"); err == nil {
		for _, host := range conf.Servers {
			servers = append(servers, net.JoinHostPort(host, conf.Port))
		}
	}
	return servers
}

// resolver performs the lookups for dns-01.
type resolver struct {
	DNSSettings
	network dnsNetwork
}

// servers returns the servers that lookup tries, in order.
func (r resolver) servers() []string {
	switch {
	case r.Resolver != "":
		return []string{r.Resolver}
	case r.Primary != "":
		return append([]string{r.Primary}, r.network.systemResolvers()...)
	}
	return r.network.systemResolvers()
}

// lookup returns the records with the given name and type. The primary server is rarely recursive, so its
// negative responses are trusted only for its own zone.
func (r resolver) lookup(ctx context.Context, name string, kind uint16) (records []dns.RR, err error) {
	var failures []error
	for _, server := range r.servers() {
		response, err := r.query(ctx, server, name, kind, true)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		if server == r.Primary && r.Resolver == "" && len(response.Answer) == 0 && !response.RecursionAvailable &&
			!(response.Authoritative && r.inZone(name)) {
			failures = append(failures, fmt.Errorf("%s is not authoritative for %s", server, name))
			continue
		}
		for _, record := range response.Answer {
			// Follow CNAME chains only for address records.
			h, isAddress := record.Header(), kind == dns.TypeA || kind == dns.TypeAAAA
			if h.Rrtype == kind && (isAddress || strings.EqualFold(h.Name, dns.Fqdn(name))) {
				records = append(records, record)
			}
		}
		return records, nil
	}
	if failures == nil {
		return nil, errors.New("/etc/resolv.conf lists no name server: set ssl.acme.dns.resolver")
	}
	return nil, errors.Join(failures...)
}

func (r resolver) query(ctx context.Context, server, name string, kind uint16, recursive bool) (*dns.Msg, error) {
	m := new(dns.Msg).SetQuestion(dns.Fqdn(name), kind)
	m.RecursionDesired = recursive
	response, err := r.network.exchange(ctx, server, m)
	if err == nil && (response.Rcode == dns.RcodeRefused || response.Rcode == dns.RcodeServerFailure) {
		err = errors.New(dns.RcodeToString[response.Rcode])
	}
	if err != nil {
		return nil, fmt.Errorf("query %s for %s: %w", server, name, err)
	}
	return response, nil
}

// inZone reports whether a name is in the zone that the DNS provider can update. A hook provider has no known
// zone, so it is assumed to handle all names.
func (r resolver) inZone(name string) bool {
	return r.Zone == "" || dns.IsSubDomain(dns.Fqdn(r.Zone), dns.Fqdn(name))
}

// alias returns the target of a name's CNAME record, or "".
func (r resolver) alias(ctx context.Context, name string) string {
	records, _ := r.lookup(ctx, name, dns.TypeCNAME) // awaitPropagation reports an unreachable resolver
	for _, record := range records {
		if cname, ok := record.(*dns.CNAME); ok {
			return strings.ToLower(strings.TrimSuffix(cname.Target, "."))
		}
	}
	return ""
}

// recordName returns the name at which to publish a challenge's TXT record. It follows CNAME records, which
// delegate _acme-challenge to a separate zone.
func (r resolver) recordName(ctx context.Context, challengeName string) (string, error) {
	name, first := challengeName, ""
	for i := range maxAliases {
		target := r.alias(ctx, name)
		if target == "" {
			break
		}
		if name = target; i == 0 {
			first = target
		}
	}
	_, parent, _ := strings.Cut(challengeName, ".")
	switch {
	case r.inZone(name):
		return name, nil
	case first == "":
		return "", nameErrorf("%s is outside the zone %s, and no CNAME record into that zone was found: "+
			"create the record, or set ssl.acme.dns.resolver to a DNS server that resolves it", name, r.Zone)
	case r.inZone(challengeName) && r.alias(ctx, strings.ToLower(rand.Text())+"."+parent) == first:
		return challengeName, nil // the CNAME was synthesized from a wildcard, which the TXT record overrides
	}
	return "", nameErrorf("%s is an alias of %s, which is outside the zone %s: change the CNAME record or rfc2136.zone",
		challengeName, name, r.Zone)
}
