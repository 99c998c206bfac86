package ipset

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func mustParse(t testing.TB, text string) *Set {
	t.Helper()
	set, problems := Parse([]byte(text))
	if problems != nil {
		t.Fatalf("%.80q: %v", text, problems)
	}
	return set
}

func TestContains(t *testing.T) {
	set := mustParse(t,
		"10.0.0.0/8\n192.0.2.7\n192.0.2.9-192.0.2.11\n::ffff:198.51.100.0/120\n::ffff:203.0.113.5\n2001:db8::/32\n255.255.255.255\n"+
			"ffff:ffff:ffff:ffff:ffff:ffff:ffff:fff0/124")
	for address, want := range map[string]bool{
		"10.0.0.0": true, "10.255.255.255": true, "9.255.255.255": false, "11.0.0.0": false, "::ffff:10.1.2.3": true,
		"192.0.2.6": false, "192.0.2.7": true, "192.0.2.8": false, "192.0.2.9": true, "192.0.2.11": true, "192.0.2.12": false,
		"198.51.100.0": true, "198.51.100.255": true, "198.51.101.0": false, "203.0.113.5": true, "203.0.113.6": false,
		"2001:db8::": true, "2001:db8:ffff:ffff:ffff:ffff:ffff:ffff": true, "2001:db9::": false,
		"2001:db7:ffff::": false, "2001:db8::1%eth0": true,
		"255.255.255.255": true, "0.0.0.0": false, "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff": true, "::": false, "::a00:1": false,
	} {
		if set.Contains(netip.MustParseAddr(address)) != want {
			t.Errorf("%s: got %t", address, !want)
		}
	}
	if set.Contains(netip.Addr{}) || (&Set{}).Contains(netip.MustParseAddr("10.0.0.1")) {
		t.Error("an unknown address is in the set, or any address in an empty one")
	}
}

// Lists come from many tools. Every format of a list must yield the same set.
func TestListFormats(t *testing.T) {
	const clean = "192.0.2.0/24\n198.51.100.7\n2001:db8::/32\n"
	for how, text := range map[string]string{
		"clean":            clean,
		"by Windows":       "\uFEFF" + strings.ReplaceAll(clean, "\n", "\r\n"),
		"without an end":   strings.TrimSpace(clean),
		"comments":         "# list\n192.0.2.0/24 ; SBL1\n\n  198.51.100.7\t# one\n;end\n2001:db8::/32",
		"unsorted":         "2001:db8::/32\n198.51.100.7\n192.0.2.128/25\n192.0.2.0/25\n192.0.2.9\n192.0.2.0/25",
		"ranges":           "192.0.2.0 - 192.0.2.255\n198.51.100.7-198.51.100.7\n2001:db8::/32",
		"mapped into IPv6": "::ffff:192.0.2.0/120\n::ffff:198.51.100.7\n2001:DB8:0::/32",
	} {
		if got := string(mustParse(t, text).Text()); got != clean {
			t.Errorf("%s: %q", how, got)
		}
	}
	if set := mustParse(t, "0.0.0.0/0\n::/0\n1.2.3.4"); string(set.Text()) != "0.0.0.0/0\n::/0\n" || set.Len() != 2 {
		t.Errorf("every address is %q", set.Text())
	}
}

func TestProblemsNameTheLine(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.1/8":              `1: has host bits set: use 10.0.0.0/8, or omit the prefix length`,
		"# a\r\n\r\n10.0.0.0/33":  `3: is not a network: expected a CIDR prefix such as 192.0.2.0/24 or 2001:db8::/32`,
		"10.0.0.1\n010.0.0.1":     `2: is not an address: expected an IP address such as 192.0.2.1, or a network such as 192.0.2.0/24`,
		"fe80::1%eth0":            `1: is not an address: expected an IP address such as 192.0.2.1, or a network such as 192.0.2.0/24`,
		"10.0.0.9-10.0.0.1":       `1: is an inverted range: put the lower address first`,
		"10.0.0.1-::1":            `1: is an inverted range: put the lower address first`,
		"example.com\n10.0.0.0/8": `1: is not an address: expected an IP address such as 192.0.2.1, or a network such as 192.0.2.0/24`,
	} {
		set, problems := Parse([]byte(text))
		if set != nil || len(problems) != 1 || problems[0].Error() != "line "+want {
			t.Errorf("%q: %v", text, problems)
		}
	}
	if _, problems := Parse(bytes.Repeat([]byte("x\n"), 1000)); len(problems) != maxProblems {
		t.Errorf("%d problems", len(problems))
	}
}

func FuzzParse(f *testing.F) {
	f.Add("10.0.0.0/8\n::/0 # all", "10.1.1.1")
	f.Add("192.0.2.9-192.0.2.11\n::ffff:0:0/97", "::ffff:192.0.2.10")
	f.Fuzz(func(t *testing.T, text, address string) {
		set, problems := Parse([]byte(text))
		if problems != nil {
			return
		}
		again := mustParse(t, string(set.Text()))
		if !slices.Equal(again.v4, set.v4) || !slices.Equal(again.v6, set.v6) {
			t.Fatalf("%q is read back as %q", set.Text(), again.Text())
		}
		if a, err := netip.ParseAddr(address); err == nil {
			listed := false // reference result from a linear search
			for line := range strings.Lines(string(set.Text())) {
				if set.Len() == 0 {
					break // a comment
				}
				first, last, err := parseRange(strings.TrimSpace(line))
				if err != nil {
					t.Fatal(err)
				}
				plain := a.Unmap().WithZone("")
				listed = listed || first.BitLen() == plain.BitLen() && !plain.Less(first) && !last.Less(plain)
			}
			if set.Contains(a) != listed {
				t.Errorf("%s in %q: %t", a, set.Text(), !listed)
			}
		}
	})
}

// manyNetworks returns a list of non-adjacent networks.
func manyNetworks(n int) []byte {
	var out []byte
	for i := range n {
		out = fmt.Appendf(out, "%d.%d.%d.0/25\n", 1+i>>16, i>>8&255, i&255)
	}
	return out
}

func BenchmarkContains(b *testing.B) {
	set := mustParse(b, string(manyNetworks(100_000)))
	if set.Len() != 100_000 {
		b.Fatal(set.Len())
	}
	a := netip.MustParseAddr("1.200.3.4")
	for b.Loop() {
		if !set.Contains(a) {
			b.Fatal("not found")
		}
	}
}

func BenchmarkParse(b *testing.B) {
	text := manyNetworks(100_000)
	b.ReportAllocs()
	for b.Loop() {
		if _, problems := Parse(text); problems != nil {
			b.Fatal(problems)
		}
	}
}
