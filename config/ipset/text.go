package ipset

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"strings"
)

// maxProblems limits the number of errors from Parse. A file in the wrong format would otherwise yield one
// per line.
const maxProblems = 10

// Parse parses one address, network or range (192.0.2.1-192.0.2.9) per line. "#" and ";" start comments. The
// set is nil if there are problems. Errors never quote a line, because the file may be a secret passed by
// mistake.
func Parse(text []byte) (set *Set, problems []error) {
	set = &Set{}
	text = bytes.TrimPrefix(text, []byte("\uFEFF"))
	for number := 1; len(text) > 0 && len(problems) < maxProblems; number++ {
		var line []byte
		line, text, _ = bytes.Cut(text, []byte("\n"))
		if comment := bytes.IndexAny(line, "#;"); comment >= 0 {
			line = line[:comment]
		}
		if line = bytes.TrimSpace(line); len(line) == 0 {
			continue
		}
		first, last, err := parseRange(string(line))
		if err != nil {
			problems = append(problems, fmt.Errorf("line %d: %w", number, err))
			continue
		}
		set.add(first, last)
	}
	if problems != nil {
		return nil, problems
	}
	set.finish()
	return set, nil
}

// parseRange parses an entry into unmapped addresses of one family.
func parseRange(text string) (first, last netip.Addr, err error) {
	if from, to, ok := strings.Cut(text, "-"); ok {
		first, err = parseAddress(strings.TrimSpace(from))
		if err == nil {
			last, err = parseAddress(strings.TrimSpace(to))
		}
		if err == nil && (first.BitLen() != last.BitLen() || last.Less(first)) {
			err = errors.New("is an inverted range: put the lower address first")
		}
		return first, last, err
	}
	if !strings.Contains(text, "/") {
		first, err = parseAddress(text)
		return first, first, err
	}
	network, err := netip.ParsePrefix(text)
	if err != nil {
		return first, last, errors.New("is not a network: expected a CIDR prefix such as 192.0.2.0/24 or 2001:db8::/32")
	}
	if network != network.Masked() { // the user may have meant a single address
		return first, last, fmt.Errorf("has host bits set: use %s, or omit the prefix length", network.Masked())
	}
	const mappedBits = 96 // prefix length of ::ffff:0:0/96
	if a := network.Addr(); a.Is4In6() && network.Bits() >= mappedBits {
		network = netip.PrefixFrom(a.Unmap(), network.Bits()-mappedBits)
	}
	return network.Addr(), lastOf(network), nil
}

func parseAddress(text string) (netip.Addr, error) {
	a, err := netip.ParseAddr(text)
	if err != nil || a.Zone() != "" {
		return netip.Addr{}, errors.New("is not an address: " +
			"expected an IP address such as 192.0.2.1, or a network such as 192.0.2.0/24")
	}
	return a.Unmap(), nil
}

// lastOf returns the last address of a network.
func lastOf(network netip.Prefix) netip.Addr {
	address := network.Addr().AsSlice()
	for bit := network.Bits(); bit < len(address)*8; bit++ {
		address[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(address)
	return last
}

// Text returns the set in a canonical form that Parse accepts.
func (s *Set) Text() []byte {
	if s.Len() == 0 {
		return []byte("# no addresses\n") // the control node does not store empty files
	}
	var out []byte
	for _, r := range s.v4 {
		out = appendRange(out, r.first.address(), r.last.address())
	}
	for _, r := range s.v6 {
		out = appendRange(out, r.first.address(), r.last.address())
	}
	return out
}

func appendRange(out []byte, first, last netip.Addr) []byte {
	out = first.AppendTo(out)
	if first != last {
		if bits, ok := networkBits(first, last); ok {
			out = fmt.Appendf(out, "/%d", bits)
		} else {
			out = last.AppendTo(append(out, '-'))
		}
	}
	return append(out, '\n')
}

// networkBits returns the prefix length of the address range from first to last. ok is false if the range is not
// exactly one CIDR prefix.
func networkBits(first, last netip.Addr) (bits int, ok bool) {
	for bits = range first.BitLen() {
		if network := netip.PrefixFrom(first, bits); network.Masked().Addr() == first && lastOf(network) == last {
			return bits, true
		}
	}
	return 0, false
}
