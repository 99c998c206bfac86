package acme

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const (
	// propagationTimeout is how long the zone's servers may take to have a record. Some providers publish changes every few minutes.
	propagationTimeout = 10 * time.Minute
	propagationPoll    = 2 * time.Second
	// unknownTimeout is how long a record may take in a network that permits no questions to the zone's servers.
	unknownTimeout = 2 * time.Minute
	dnsTimeout     = 5 * time.Second
)

// zoneServers finds the servers of a zone through a resolver, and asks them.
type zoneServers struct {
	resolver string // host:port
	client   *dns.Client
}

func newZoneServers(resolver string) (*zoneServers, error) {
	if resolver == "" {
		system, err := dns.ClientConfigFromFile("/etc/resolv.conf")
		if err != nil || len(system.Servers) == 0 {
			return nil, fmt.Errorf("control has no DNS server in /etc/resolv.conf: write ssl.acme.dns.resolver")
		}
		resolver = net.JoinHostPort(system.Servers[0], system.Port)
	}
	return &zoneServers{resolver, &dns.Client{Timeout: dnsTimeout}}, nil
}

// maxAliases is how many CNAME records are followed.
const maxAliases = 8

// canonical returns the name that has the records of name: people let _acme-challenge be an alias into a zone that control may change.
func (z *zoneServers) canonical(ctx context.Context, name string) string {
	for range maxAliases {
		response, err := z.ask(ctx, z.resolver, name, dns.TypeCNAME, true)
		if err != nil {
			return name
		}
		i := slices.IndexFunc(response.Answer, func(r dns.RR) bool { _, ok := r.(*dns.CNAME); return ok })
		if i < 0 {
			return name
		}
		name = strings.ToLower(strings.TrimSuffix(response.Answer[i].(*dns.CNAME).Target, "."))
	}
	return name
}

// awaitRecord waits until all servers of the zone have the TXT record. The authority asks any of them, and a resolver in between would remember for
// long that there was none.
func (j *job) awaitRecord(ctx context.Context, z *zoneServers, name, value string) error {
	start := j.clock.now()
	for {
		missing, err := z.without(ctx, name, value)
		waited := j.clock.now().Sub(start)
		switch {
		case err == nil && len(missing) == 0:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && waited >= unknownTimeout:
			j.options.Logger.Warn("control cannot ask the DNS servers for the record of a challenge; the authority is asked now", "record", name, "error", err)
			return nil
		case waited >= propagationTimeout:
			return problemOfName(fmt.Sprintf("the TXT record %s was created, and %v later these servers of the zone did not have it: %s", name, propagationTimeout, strings.Join(missing, ", ")))
		}
		if err := pause(ctx, propagationPoll); err != nil {
			return err
		}
	}
}

// without returns the servers of the zone that lack the record. Servers that do not respond are ignored unless none does.
func (z *zoneServers) without(ctx context.Context, name, value string) (missing []string, err error) {
	addresses, err := z.of(ctx, name)
	if err != nil {
		return nil, err
	}
	responded := false
	for _, address := range addresses {
		response, failure := z.ask(ctx, address, name, dns.TypeTXT, false)
		if failure != nil {
			err = failure
			continue
		}
		responded = true
		if !slices.ContainsFunc(response.Answer, func(r dns.RR) bool { t, ok := r.(*dns.TXT); return ok && strings.Join(t.Txt, "") == value }) {
			missing = append(missing, address)
		}
	}
	if responded {
		return missing, nil
	}
	return nil, err
}

// of returns the addresses of the servers of the zone that has a name. A resolver of a private network may not know them; then it is the only server.
func (z *zoneServers) of(ctx context.Context, name string) (addresses []string, err error) {
	for zone := name; ; {
		response, err := z.ask(ctx, z.resolver, zone, dns.TypeNS, true)
		if err != nil {
			return nil, err
		}
		for _, r := range response.Answer {
			if ns, ok := r.(*dns.NS); ok {
				addresses = append(addresses, z.addressesOf(ctx, ns.Ns)...)
			}
		}
		if addresses != nil {
			return addresses, nil
		}
		var more bool
		if _, zone, more = strings.Cut(zone, "."); !more {
			return []string{z.resolver}, nil
		}
	}
}

func (z *zoneServers) addressesOf(ctx context.Context, host string) (addresses []string) {
	resolver, port, _ := net.SplitHostPort(z.resolver)
	for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA} {
		response, err := z.ask(ctx, z.resolver, host, kind, true)
		if err != nil {
			continue
		}
		for _, r := range response.Answer {
			address := ""
			switch r := r.(type) {
			case *dns.A:
				address = r.A.String()
			case *dns.AAAA:
				address = r.AAAA.String()
			}
			if address == resolver { // it may listen on a port of its own
				addresses = append(addresses, net.JoinHostPort(address, port))
			} else if address != "" {
				addresses = append(addresses, net.JoinHostPort(address, "53"))
			}
		}
	}
	return addresses
}

func (z *zoneServers) ask(ctx context.Context, server, name string, kind uint16, recursive bool) (*dns.Msg, error) {
	m := new(dns.Msg)
	m.SetQuestion(dns.Fqdn(name), kind)
	m.RecursionDesired = recursive
	response, _, err := z.client.ExchangeContext(ctx, m, server)
	if err == nil && response.Truncated {
		response, _, err = (&dns.Client{Net: "tcp", Timeout: dnsTimeout}).ExchangeContext(ctx, m, server)
	}
	if err != nil {
		return nil, fmt.Errorf("ask %s for %s: %w", server, name, err)
	}
	return response, nil
}
