package config

import (
	"net/netip"

	"github.com/pyserve/pyserve/config/ipset"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// addressSettings is the ip section as written.
type addressSettings struct {
	allow, deny         option[[]netip.Prefix]
	allowFile, denyFile option[string]
}

type ipDecoder struct{ *fileReader }

var addressSection = section[ipDecoder, addressSettings]{
	Form: "a mapping such as {allow: [10.0.0.0/8]}",
	Keys: []key[ipDecoder, addressSettings]{
		{Name: "allow", Form: "list of networks and addresses", Default: "[]",
			Doc:  "the allowed clients; without `allow` and `allow_file`, all clients are allowed unless denied",
			Read: func(r ipDecoder, v value, s *addressSettings) { s.allow.Take(v, r.Networks) }},
		{Name: "deny", Form: "list of networks and addresses", Default: "[]",
			Doc:  "the denied clients; takes precedence over `allow`",
			Read: func(r ipDecoder, v value, s *addressSettings) { s.deny.Take(v, r.Networks) }},
		{Name: "allow_file", Form: "file name",
			Doc: "additional allowed clients: one network, address or range (192.0.2.1-192.0.2.9) per line; " +
				"`#` or `;` starts a comment",
			Read: func(r ipDecoder, v value, s *addressSettings) { s.allowFile.Take(v, r.ListFileName) }},
		{Name: "deny_file", Form: "file name", Doc: "additional denied clients, such as a published block list",
			Read: func(r ipDecoder, v value, s *addressSettings) { s.denyFile.Take(v, r.ListFileName) }},
	},
}

// decode reads an ip section. It returns nil if all clients are allowed.
func (r ipDecoder) decode(v value) (*resourcev1.AddressFilter, bool) {
	before := r.ErrorCount()
	var s addressSettings
	if !addressSection.Read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.AddressFilter{
		Allow: networkTexts(s.allow.Value), Deny: networkTexts(s.deny.Value),
		AllowFile: r.nodeFile(s.allowFile, "allowed addresses", r.allowedRanges),
		DenyFile:  r.nodeFile(s.denyFile, "denied addresses", r.ranges),
	}
	switch {
	case r.ErrorCount() > before:
		return nil, false
	case s.allow.IsSet() && len(out.Allow) == 0 && !s.allowFile.IsSet():
		r.Errorf(s.allow.At, "an empty list would allow every client: add a network, or remove the key")
		return nil, false
	case len(out.Allow)+len(out.Deny) == 0 && !s.allowFile.IsSet() && !s.denyFile.IsSet():
		return nil, true
	}
	return out, true
}

func networkTexts(networks []netip.Prefix) (texts []string) {
	for _, n := range networks {
		texts = append(texts, n.String())
	}
	return texts
}

// ranges validates an address file. An empty block list is valid.
func (r ipDecoder) ranges(file option[string], data []byte) []byte {
	return r.rangesOfAtLeast(0, file, data)
}

func (r ipDecoder) allowedRanges(file option[string], data []byte) []byte {
	return r.rangesOfAtLeast(1, file, data)
}

func (r ipDecoder) rangesOfAtLeast(least int, file option[string], data []byte) []byte {
	set, wrong := ipset.Parse(data)
	if wrong != nil {
		r.rejectLines(file, wrong)
		return nil
	}
	if set.Len() < least {
		r.Errorf(file.At, "%s contains no addresses: add the addresses of the allowed clients", quote(file.Value))
	}
	return set.Text()
}
