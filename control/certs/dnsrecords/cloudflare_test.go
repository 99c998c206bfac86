package dnsrecords

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/cloudflaretest"
)

func wantCloudflareRecords(t *testing.T, api *cloudflaretest.API, err error, want ...string) {
	t.Helper()
	if got := api.Records(); err != nil || !slices.Equal(got, want) {
		t.Fatalf("got records %q, %v; want %q", got, err, want)
	}
}

func TestCloudflareChallenges(t *testing.T) {
	api := cloudflaretest.Start(t, "")
	c, ctx := NewCloudflareAPI(api.Transport).Provider(cloudflaretest.Token), t.Context()
	const name = "_acme-challenge.apps.example.org"
	err := errors.Join(c.Present(ctx, name, "a"), c.Present(ctx, name, "ab"), c.Present(ctx, name, "a"))
	wantCloudflareRecords(t, api, err, name+` 60 TXT "a"`, name+` 60 TXT "ab"`)
	err = errors.Join(c.Cleanup(ctx, name, "a"), c.Cleanup(ctx, name, "a"))
	wantCloudflareRecords(t, api, err, name+` 60 TXT "ab"`)

	for want, err := range map[string]error{
		"a.example.net: no zone":             c.Present(ctx, "a.example.net", "a"),
		`status 403: "Invalid access token"`: NewCloudflareAPI(api.Transport).Provider("s3cret").Present(ctx, name, "a"),
	} {
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("got %v, want %q and no token", err, want)
		}
	}
}

func TestCloudflareAddresses(t *testing.T) {
	set := func(last ...byte) (s Set) {
		for _, b := range last {
			s.Addresses = append(s.Addresses, netip.AddrFrom4([4]byte{192, 0, 2, b}))
		}
		s.TTL = 30 * time.Second
		return s
	}
	for _, name := range []string{"example.org", "www.example.org", "*.example.org"} {
		api := cloudflaretest.Start(t, "")
		c, ctx, record := NewCloudflareAPI(api.Transport).Provider(cloudflaretest.Token), t.Context(),
			name+" 60 A 192.0.2."
		wantCloudflareRecords(t, api, c.Replace(ctx, name, IPv4, set(1, 2)), record+"1", record+"2")

		api.LimitWrites(1)
		if err := c.Replace(ctx, name, IPv4, set(3, 4), set(1, 2).Addresses); err == nil {
			t.Error("an interrupted update returned no error")
		}
		wantCloudflareRecords(t, api, nil, record+"1", record+"2", record+"3")
		api.LimitWrites(-1)
		err := c.Replace(ctx, name, IPv4, set(2, 5), set(1, 2).Addresses, set(3, 4).Addresses)
		wantCloudflareRecords(t, api, err, record+"2", record+"5")
		wantCloudflareRecords(t, api, c.Replace(ctx, name, IPv4, set(), set(2, 5).Addresses))
	}
	for _, foreign := range []cloudflaretest.Record{
		{Name: "www.example.org", Type: "A", Content: "192.0.2.99"},
		{Name: "www.example.org", Type: "CNAME", Content: "example.net"},
	} {
		api := cloudflaretest.Start(t, "", foreign)
		before := api.Records()
		err := NewCloudflareAPI(api.Transport).Provider(cloudflaretest.Token).Replace(t.Context(),
			foreign.Name, IPv4, set(1))
		if e, ok := errors.AsType[*ForeignRecordError](err); !ok || e.Records[0] != foreign.Type+" "+foreign.Content {
			t.Errorf("with %+v: got %v, want a ForeignRecordError", foreign, err)
		}
		wantCloudflareRecords(t, api, nil, before...)
	}
}

func TestCloudflareKeepsANameProxied(t *testing.T) {
	const name = "www.example.org"
	set := func(address string) Set { return Set{Addresses: []netip.Addr{netip.MustParseAddr(address)}} }
	api := cloudflaretest.Start(t, "",
		cloudflaretest.Record{ID: "old", Name: name, Type: "A", Content: "192.0.2.1", TTL: 1, Proxied: true})
	c := NewCloudflareAPI(api.Transport).Provider(cloudflaretest.Token)

	err := errors.Join(
		c.Replace(t.Context(), name, IPv4, set("192.0.2.2"), set("192.0.2.1").Addresses),
		c.Replace(t.Context(), name, IPv6, set("2001:db8::2")))
	wantCloudflareRecords(t, api, err, name+" 1 A 192.0.2.2 proxied", name+" 1 AAAA 2001:db8::2 proxied")
}

// emptyZones is an API without sockets. It has one empty zone on each page, and records all calls.
type emptyZones struct {
	names []string
	times []time.Time
	posts []string // path and body
}

func (z *emptyZones) RoundTrip(r *http.Request) (*http.Response, error) {
	z.times = append(z.times, time.Now())
	body := `{"result": []}`
	for i, name := range z.names {
		if r.URL.Query().Get("page") == fmt.Sprint(i+1) {
			body = fmt.Sprintf(`{"result": [{"id": "z%d", "name": %q}], "result_info": {"total_pages": %d}}`,
				i, name, len(z.names))
		}
	}
	if r.Method == http.MethodPost {
		content, _ := io.ReadAll(r.Body)
		z.posts = append(z.posts, r.URL.Path+" "+string(content))
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestCloudflareFindsTheClosestZoneInUnicode(t *testing.T) {
	api := &emptyZones{names: []string{"example.org", "bücher.example.org", "example.net"}}
	c := NewCloudflareAPI(api).Provider("token")
	if err := c.Present(t.Context(), "_acme-challenge.xn--bcher-kva.example.org", "a"); err != nil {
		t.Fatal(err)
	}
	want := []string{`/client/v4/zones/z1/dns_records {"type":"TXT","name":"_acme-challenge","content":"\"a\"","ttl":60}`}
	if !slices.Equal(api.posts, want) {
		t.Errorf("got %q, want %q", api.posts, want)
	}
}

func TestCloudflareRateLimit(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const limit, names = 1200, 2000
		api := &emptyZones{names: []string{"example.org"}}
		client := NewCloudflareAPI(api)
		for i := range names {
			c := client.Provider(fmt.Sprint("token", i%2))
			if err := c.Present(t.Context(), fmt.Sprintf("n%d.example.org", i), "a"); err != nil {
				t.Fatal(err)
			}
		}

		if perName := float64(len(api.times)) / names; perName > 2.2 {
			t.Errorf("%.1f calls per record, want about 2", perName)
		}
		for i, at := range api.times[limit:] {
			if span := at.Sub(api.times[i]); span <= 5*time.Minute {
				t.Fatalf("more than %d calls in %v", limit, span)
			}
		}
	})
}
