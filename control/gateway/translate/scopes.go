package translate

import (
	"crypto/sha256"
	"slices"

	"github.com/pyserve/pyserve/config"
)

// certificateEntry is an item of ssl.certificates.
type certificateEntry struct {
	*keyPair
	listener string
	hosts    []string // sorted; nil for all hosts
}

func (e *certificateEntry) line() *line {
	entry := mapping{"cert_file": e.certFile, "key_file": e.keyFile, "listeners": []string{e.listener}}
	if e.hosts != nil {
		entry["hosts"] = e.hosts
	}
	return lineOf(entry)
}

// chainSum identifies a certificate chain, whichever Secret holds it.
type chainSum = [sha256.Size]byte

// certificateEntries returns as few entries as possible for the listener's certificates, because
// nodes respond 421 if a request's host and its connection's server name select different entries.
func (l *listener) certificateEntries() (entries []*certificateEntry) {
	byHost := make(map[string][]chainSum, len(l.certificates))
	for _, c := range l.certificates {
		for _, host := range c.hosts {
			if !slices.Contains(byHost[host], c.sum) {
				byHost[host] = append(byHost[host], c.sum)
			}
		}
	}

	type entryKey struct {
		chain   chainSum
		anyHost bool
	}
	open := make(map[entryKey]*certificateEntry, len(l.certificates))
	for _, c := range l.certificates {
		for _, host := range c.hosts {
			if inheritsCertificates(host, byHost) {
				continue
			}
			key := entryKey{c.sum, host == ""}
			if e := open[key]; e == nil || len(e.hosts) == config.MaxCertificateHosts {
				open[key] = &certificateEntry{keyPair: c.keyPair, listener: l.port.listenerName()}
				entries = append(entries, open[key])
			}
			if host != "" {
				open[key].hosts = append(open[key].hosts, host)
			}
		}
	}

	for _, e := range entries {
		slices.Sort(e.hosts)
		e.hosts = slices.Compact(e.hosts)
	}
	return entries
}

// inheritsCertificates reports whether a host would get the same certificates without an entry, from
// a wildcard or from the entries for all hosts.
func inheritsCertificates(host string, byHost map[string][]chainSum) bool {
	own := byHost[host]
	for pattern := range covering(host) {
		if wider := byHost[pattern]; wider != nil && pattern != host {
			isMissing := func(sum chainSum) bool { return !slices.Contains(wider, sum) }
			return len(own) == len(wider) && !slices.ContainsFunc(own, isMissing)
		}
	}
	return false
}
