package nginx

import (
	"flag"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

var update = flag.Bool("update", false, "rewrite the table in the reference")

func TestReference(t *testing.T) {
	const path, begin, end = "../../../docs/reference/ingress.md", "<!-- annotations -->\n", "<!-- end -->"
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(text), begin)
	got, after, _ := strings.Cut(rest, end)
	if *update {
		if err := os.WriteFile(path, []byte(before+begin+Reference()+end+after), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if got != Reference() {
		t.Errorf("%s is outdated: run make generate", path)
	}

	for _, name := range slices.Concat(defaultNames, snippetNames) {
		if !strings.Contains(after, "`"+name+"`") {
			t.Errorf("%s lacks the global setting %s", path, name)
		}
	}
}

func TestEachAnnotationHasOneRow(t *testing.T) {
	names := slices.Sorted(slices.Values(knownNames))
	for i, name := range names[1:] {
		if name == names[i] {
			t.Errorf("%s is listed twice", name)
		}
	}
}

func TestSubtract(t *testing.T) {
	address := rapid.Custom(func(t *rapid.T) netip.Addr {
		b := rapid.Byte().Draw(t, "byte")
		return rapid.SampledFrom([]netip.Addr{netip.AddrFrom4([4]byte{b, 0, 0, b}),
			netip.AddrFrom16([16]byte{b, 15: b})}).Draw(t, "family")
	})
	networks := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) netip.Prefix {
		a := address.Draw(t, "address")
		return netip.PrefixFrom(a, rapid.IntRange(0, a.BitLen()).Draw(t, "bits")).Masked()
	}), 0, 5)

	rapid.Check(t, func(t *rapid.T) {
		from, removed, a := networks.Draw(t, "from"), networks.Draw(t, "removed"), address.Draw(t, "client")
		in := func(all []netip.Prefix) bool {
			return slices.ContainsFunc(all, func(p netip.Prefix) bool { return p.Contains(a) })
		}
		if got, want := in(subtract(from, removed)), in(from) && !in(removed); got != want {
			t.Errorf("the result contains %s: got %t, want %t", a, got, want)
		}
	})
}

func TestLiteralPrefix(t *testing.T) {
	for regex, want := range map[string]string{
		"/a/b": "/a/b", "/a(/|$)": "/a", "/ab?": "/a", "/ab+": "/ab", "/ab{0,1}": "/a", "/a|/b": "", `/a[|(]|b`: "",
		`/a\|b`: "/a", "/a/(?!b)": "/a/", "/é*": "/",
	} {
		if got := LiteralPrefix(regex); got != want {
			t.Errorf("LiteralPrefix(%q) = %q, want %q", regex, got, want)
		}
	}
}
