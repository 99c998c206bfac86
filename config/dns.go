package config

import (
	"cmp"
	"crypto/sha256"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	// maxDNSNames limits the names, because each needs its own update.
	maxDNSNames = 100
	// Bounds and default of ttl. Zero would disable caching in resolvers.
	minDNSTTL, maxDNSTTL = time.Second, 24 * time.Hour
)

// dnsSettings is the server.dns section as written.
type dnsSettings struct {
	names    option[[]string]
	ttl      option[time.Duration]
	provider dnsProviderSettings
}

// dnsProviderSettings are the keys that select a DNS provider.
type dnsProviderSettings struct {
	hook    option[bool]
	rfc2136 option[*resourcev1.DnsUpdate]
}

var dnsSection = section[dnsSettings]{
	form: "a mapping with names and rfc2136, or with names and hook: true",
	keys: append([]key[dnsSettings]{
		{name: "names", form: "list of host names",
			about: "names whose A and AAAA records the leader sets to the serving nodes' public addresses",
			read:  func(r *reader, v value, s *dnsSettings) { take(&s.names, v, r.dnsNames) }},
		{name: "ttl", form: "time, 1s to 24h", initial: "30s", about: "the records' TTL",
			read: func(r *reader, v value, s *dnsSettings) { take(&s.ttl, v, r.dnsTTL) }},
	}, dnsProviderKeys(func(s *dnsSettings) *dnsProviderSettings { return &s.provider })...),
}

// dnsProviderKeys returns the keys of dnsProviderSettings for a section that contains them.
func dnsProviderKeys[T any](in func(*T) *dnsProviderSettings) []key[T] {
	return []key[T]{
		{name: "rfc2136", form: "section", about: "send dynamic updates to the zone's primary server",
			read: func(r *reader, v value, s *T) { take(&in(s).rfc2136, v, r.dnsUpdate) }},
		{name: "hook", form: "true or false", initial: "false", about: "run the control node's `--dns-hook` program",
			read: func(r *reader, v value, s *T) { take(&in(s).hook, v, r.boolean) }},
	}
}

// dnsProvider returns the selected provider. It reports an error and returns nil unless there is exactly one.
func (r *reader) dnsProvider(at located, s dnsProviderSettings) *resourcev1.DnsProvider {
	switch {
	case s.hook.value && s.rfc2136.isSet():
		r.errorf(s.hook.at, "cannot be used with rfc2136: delete one of them")
	case !s.hook.value && !s.rfc2136.isSet():
		r.errorf(at, "has no DNS provider: set rfc2136 or hook: true")
	default:
		return &resourcev1.DnsProvider{Hook: s.hook.value, Rfc2136: s.rfc2136.value}
	}
	return nil
}

// dnsRecords reads server.dns.
func (r *reader) dnsRecords(v value) (*resourcev1.DnsRecords, bool) {
	before := r.errorCount()
	var s dnsSettings
	if !dnsSection.read(r, v, &s) || r.errorCount() != before {
		return nil, false
	}
	if len(s.names.value) == 0 {
		r.errorf(v, "names is missing: write the names that clients use, such as [www.example.com]")
	}
	provider := r.dnsProvider(v, s.provider)
	if zone := provider.GetRfc2136().GetZone(); zone != "" {
		for _, name := range s.names.value {
			if name != zone && !strings.HasSuffix(name, "."+zone) {
				r.errorf(s.names.at, "%s is not in zone %s: remove the name, or correct the zone", quote(name), quote(zone))
			}
		}
	}
	return &resourcev1.DnsRecords{
		Names: s.names.value, Ttl: durationpb.New(s.ttl.or(model.DefaultDNSTTL)), Hook: provider.GetHook(), Rfc2136: provider.GetRfc2136(),
	}, r.errorCount() == before
}

func (r *reader) dnsNames(v value) ([]string, bool) {
	var names []string
	ok := r.list(v, "a list such as [www.example.com]", func(item value) {
		name, ok := r.hostPattern(item)
		if _, err := netip.ParseAddr(name); ok && err == nil {
			r.errorf(item, "%s is an IP address: write the name that clients use", quote(name))
			return
		}
		if ok {
			names = append(names, name)
		}
	})
	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) > maxDNSNames {
		r.errorf(v, "the list has more than %d names: write one name, and CNAME records for the others", maxDNSNames)
		return nil, false
	}
	return names, ok
}

func (r *reader) dnsTTL(v value) (time.Duration, bool) {
	d, ok := r.duration(v, minDNSTTL, maxDNSTTL)
	return d.Truncate(time.Second), ok
}

// updateSettings is an rfc2136 section as written.
type updateSettings struct {
	server, zone, key, secretFile, algorithm option[string]
}

var dnsUpdateSection = section[updateSettings]{
	form: "a mapping with server, zone and secret_file",
	keys: []key[updateSettings]{
		{name: "server", form: "host or host:port", about: "the zone's primary server; the default port is 53",
			read: func(r *reader, v value, s *updateSettings) { take(&s.server, v, r.dnsServer) }},
		{name: "zone", form: "domain name", about: "the zone to update",
			read: func(r *reader, v value, s *updateSettings) { take(&s.zone, v, r.dnsName) }},
		{name: "key", form: "name", about: "the name of the TSIG key; not needed if `secret_file` has it",
			read: func(r *reader, v value, s *updateSettings) { take(&s.key, v, r.dnsName) }},
		{name: "secret_file", form: "file name",
			about: "the output of `tsig-keygen`, or only the base64 secret; relative to the config file, never sent to nodes",
			read: func(r *reader, v value, s *updateSettings) {
				take(&s.secretFile, v, func(v value) (string, bool) { return r.pathOf(v, "a TSIG key") })
			}},
		{name: "algorithm", form: strings.Join(tsigAlgorithms, ", "), initial: defaultTSIGAlgorithm,
			about: "the key's algorithm; not needed if `secret_file` has it",
			read: func(r *reader, v value, s *updateSettings) {
				take(&s.algorithm, v, func(v value) (string, bool) { return r.choice(v, tsigAlgorithms) })
			}},
	},
}

// dnsUpdate reads an rfc2136 section.
func (r *reader) dnsUpdate(v value) (*resourcev1.DnsUpdate, bool) {
	before := r.errorCount()
	var s updateSettings
	if !dnsUpdateSection.read(r, v, &s) || r.errorCount() != before {
		return nil, false
	}
	for _, needed := range []struct {
		option *option[string]
		advice string
	}{
		{&s.server, "server is missing: write the address of the zone's primary server"},
		{&s.zone, "zone is missing: write the zone to update, such as example.com"},
		{&s.secretFile, "secret_file is missing: write the name of the file with the TSIG key"},
	} {
		if !needed.option.isSet() {
			r.errorf(v, "%s", needed.advice)
		}
	}
	if r.errorCount() != before {
		return nil, false
	}
	out := &resourcev1.DnsUpdate{Server: s.server.value, Zone: s.zone.value, Key: s.key.value, Algorithm: s.algorithm.or(defaultTSIGAlgorithm)}
	if r.isNameOnly(s.secretFile) {
		out.SecretSha256 = []byte(s.secretFile.value)
		return out, true
	}
	data, ok := r.content(s.secretFile)
	if !ok {
		return nil, false
	}
	key, err := ParseTSIGKey(data)
	if err != nil {
		r.errorf(s.secretFile.at, "%s %s", quote(s.secretFile.value), err)
		return nil, false
	}
	r.compareWithKey(&s.key, key.Name, s.secretFile.value)
	r.compareWithKey(&s.algorithm, key.Algorithm, s.secretFile.value)
	if out.Key = cmp.Or(out.Key, key.Name); out.Key == "" {
		r.errorf(v, "key is missing: write the key's name as configured on the server")
	}
	out.Algorithm = cmp.Or(key.Algorithm, out.Algorithm)
	out.SecretSha256 = r.keepControlSecret(data)
	return out, r.errorCount() == before
}

// compareWithKey reports a value that differs between the config and the key file.
func (r *reader) compareWithKey(written *option[string], inFile, file string) {
	if written.isSet() && inFile != "" && written.value != inFile {
		r.errorf(written.at, "%s has %s: write the same here, or delete the line", quote(file), quote(inFile))
	}
}

// keepControlSecret adds a file to [Resources.ControlSecrets] and returns its SHA-256.
func (r *reader) keepControlSecret(data []byte) []byte {
	if r.controlSecrets == nil {
		r.controlSecrets = make(map[[sha256.Size]byte][]byte)
	}
	sum := sha256.Sum256(data)
	r.controlSecrets[sum] = data
	return sum[:]
}

// dnsName reads a domain name, with or without a trailing dot.
func (r *reader) dnsName(v value) (string, bool) {
	text, ok := r.text(v, "a domain name")
	if !ok {
		return "", false
	}
	name := strings.ToLower(strings.TrimSuffix(text, "."))
	if err := checkName(name); err != nil {
		r.errorf(v, "%s is not a domain name: %s", quote(text), err)
		return "", false
	}
	return name, true
}

// dnsServer reads a host with an optional port, and returns host:port.
func (r *reader) dnsServer(v value) (string, bool) {
	text, ok := r.text(v, "a host name or an address, such as ns1.example.com or 10.0.0.53:53")
	if !ok {
		return "", false
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = text, "53"
	}
	host, err = parseHost(host, address.hostOnly)
	if err == nil {
		_, err = net.LookupPort("tcp", port)
	}
	if err != nil || strings.Trim(port, "0123456789") != "" || port == "0" {
		r.errorf(v, "%s is not a valid server address: write HOST or HOST:PORT", quote(text))
		return "", false
	}
	return net.JoinHostPort(host, port), true
}
