package forwarded

import (
	"encoding/binary"
	"net/netip"
	"strconv"
	"strings"
	"testing"
)

func TestNearestUntrusted(t *testing.T) {
	trusted := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fd00::/8")}
	peer := netip.MustParseAddr("10.0.0.9")
	for _, c := range []struct {
		line, want string
		on         bool // the scan continues with the previous line
	}{
		{"", "10.0.0.9", true},
		{" \t", "10.0.0.9", true},
		{"1.2.3.4", "1.2.3.4", false},
		{"10.1.1.1", "10.1.1.1", true},
		{"6.6.6.6, 1.2.3.4, 10.1.1.1", "1.2.3.4", false},
		{"1.2.3.4,10.2.2.2,\t10.1.1.1 ", "1.2.3.4", false},
		{"10.3.3.3, fd00::1, 10.1.1.1", "10.3.3.3", true},
		{"1.2.3.4, nonsense, 10.1.1.1", "10.1.1.1", false},
		{"1.2.3.4, , 10.1.1.1", "10.1.1.1", false}, // an empty entry is not an address either
		{"1.2.3.4,", "10.0.0.9", false},
		{",10.1.1.1", "10.1.1.1", true},
		{"unknown", "10.0.0.9", false},
		{"_hidden", "10.0.0.9", false},
		{"1.2.3.4:55", "1.2.3.4", false},
		{"[2001:db8::1]:443", "2001:db8::1", false},
		{"[2001:db8::1]", "2001:db8::1", false},
		{"fe80::1%eth0", "fe80::1", false},
		{"::ffff:10.1.1.1", "10.1.1.1", true},
	} {
		got, on := nearestUntrusted([]byte(c.line), peer, trusted)
		if got != netip.MustParseAddr(c.want) || on != c.on {
			t.Errorf("%q: %v %t, want %s %t", c.line, got, on, c.want, c.on)
		}
	}
}

func FuzzForwardedFor(f *testing.F) {
	f.Add("1.2.3.4, 10.0.0.1")
	f.Add("[::1]:80, ,,")
	trusted := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	f.Fuzz(func(t *testing.T, chain string) {
		got, on := nearestUntrusted([]byte(chain), netip.MustParseAddr("10.0.0.9"), trusted)
		if !got.IsValid() || got.Zone() != "" || got.Is4In6() {
			t.Errorf("%q: %v", chain, got)
		}
		if on && !contains(trusted, got) {
			t.Errorf("%q: the walk went past %v, which is not trusted", chain, got)
		}
	})
}

// addressByTheBook is a reference implementation of parseAddress that uses only net/netip.
func addressByTheBook(s string) (netip.Addr, bool) {
	a, err := netip.ParseAddr(strings.Trim(s, "[]"))
	if err != nil {
		var at netip.AddrPort
		at, err = netip.ParseAddrPort(s)
		a = at.Addr()
	}
	return a.Unmap().WithZone(""), err == nil
}

func FuzzParseAddress(f *testing.F) {
	for _, s := range []string{
		"1.2.3.4", "255.255.255.255", "256.1.1.1", "01.2.3.4", "1.2.3", "1.2.3.4.5", "1..2.3", "1.2.3.", ".1.2.3", "0.0.0.0",
		"999.9.9.9", "1.2.3.4:80", "::1", "[::1]", "[::1]:80", "::ffff:1.2.3.4", "fe80::1%eth0", "", "[", "1.2.3.4 ", "00.0.0.0",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		want, valid := addressByTheBook(s)
		if got, ok := parseAddress([]byte(s)); ok != valid || ok && got != want {
			t.Errorf("parseAddress(%q) = %v %t, want %v %t", s, got, ok, want, valid)
		}
		// The fast path must not accept more than net/netip or return a different address.
		strict, err := netip.ParseAddr(s)
		if got, ok := parseIPv4([]byte(s)); ok != (err == nil && strict.Is4()) || ok && got != strict {
			t.Errorf("parseIPv4(%q) = %v %t, want %v %v", s, got, ok, strict, err)
		}
	})
}

func TestIPv4ParsingMatchesNetip(t *testing.T) {
	for a := range 1000 {
		for _, form := range []string{"%.1.2.3", "1.%.2.3", "1.2.%.3", "1.2.3.%"} {
			s := strings.Replace(form, "%", strconv.Itoa(a), 1)
			want, err := netip.ParseAddr(s)
			if got, ok := parseIPv4([]byte(s)); ok != (err == nil) || ok && got != want {
				t.Errorf("%s: %v %t, want %v %v", s, got, ok, want, err)
			}
		}
	}
}

func TestFirstElement(t *testing.T) {
	for list, want := range map[string]string{"": "", "https": "https", " https ,http": "https", ",http": "", "a\t,b": "a"} {
		if got := string(firstElement([]byte(list))); got != want {
			t.Errorf("%q: %q, want %q", list, got, want)
		}
	}
}

func TestValidRequestID(t *testing.T) {
	for id, want := range map[string]bool{
		"": false, "a": true, "abc-123_.~:/+=@Z": true, "a b": false, "a\"b": false,
		"<script>": false, "a,b": false, "é": false, "a\x00": false,
		strings.Repeat("a", maxRequestID): true, strings.Repeat("a", maxRequestID+1): false,
	} {
		if got := validRequestID([]byte(id)); got != want {
			t.Errorf("%q: %t", id, got)
		}
	}
}

func TestHexDigits(t *testing.T) {
	for x, want := range map[uint64]string{0xf0e1d2c3b4a59687: "01234567", 0x08192a3b4c5d6e7f: "89abcdef"} {
		if got := string(binary.BigEndian.AppendUint64(nil, hexDigits(x))); got != want {
			t.Errorf("hexDigits(%#x) = %q, want %q", x, got, want)
		}
	}
}

func TestRequestIDsAreUnique(t *testing.T) {
	seen := make(map[string]bool)
	for range 1000 {
		id := string(appendRequestID([]byte("x")))[1:]
		if len(id) != 32 || !validRequestID([]byte(id)) || seen[id] {
			t.Fatalf("%q", id)
		}
		seen[id] = true
	}
}
