package bundle

import (
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
)

func encoded(t *testing.T, document string) *Bundle {
	t.Helper()
	resources, problems := config.Parse([]byte(document), nil)
	if resources == nil {
		t.Fatal(problems)
	}
	b, err := Encode(resources)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// with returns b with r added.
func with(t *testing.T, b *Bundle, r Resource) *Bundle {
	t.Helper()
	extended, err := New(append(slices.Collect(b.All()), r))
	if err != nil {
		t.Fatal(err)
	}
	return extended
}

func TestVersion1ConfigsKeepTheirDigest(t *testing.T) {
	document, err := os.ReadFile("testdata/version1.yaml")
	if err != nil {
		t.Fatal(err)
	}
	const released = "94c64fe0db8c01d4746aa3d6c7f5e47d0828d489b20c214ae3972a65fca54dff" // computed by 0.1.0
	if digest := encoded(t, string(document)).Digest().String(); digest != released {
		t.Errorf("the digest is %s, and 0.1.0 has %s", digest, released)
	}
}

func TestNewerOptionsAreResources(t *testing.T) {
	b := encoded(t, "server: {reverse_proxy: [{path: /, host: b, rewrite_redirects: false, sticky: {same_site: strict}}]}")
	if got := b.MissingOptions(nil); !slices.Equal(got, []string{"rewrite_redirects", "sticky.same_site"}) {
		t.Errorf("a node of 0.1.0 misses %q", got)
	}
	resources, err := b.Decode()
	if err != nil {
		t.Fatal(err)
	}
	if again, err := Encode(resources); err != nil || again.Digest() != b.Digest() {
		t.Errorf("encoded again, the digest is %s and not %s (%v)", again.Digest(), b.Digest(), err)
	}
}

func TestUnknownOptionsAndFieldsAreRefused(t *testing.T) {
	b := encoded(t, "server: {reverse_proxy: [{path: /, host: b}]}")
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	for want, b := range map[string]*Bundle{
		"`later`": with(t, b, Resource{Key{model.KindOption, "later"}, nil}),
		`route "/new": resource has field 999 of Route`: with(t, b, Resource{Key{model.KindRoute, "/new"}, unknown}),
	} {
		if _, err := b.Decode(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
