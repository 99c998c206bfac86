package acme

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"
)

// The details imitate Let's Encrypt's.
func TestExplain(t *testing.T) {
	nodes := []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("2001:db8::1")}
	refused := func(kind, problem, detail string, late ...string) error {
		return &challengeError{kind, rfc8555.Problem{Type: rfc8555.ProblemTypeNamespace + problem, Detail: detail, Status: 403}, late}
	}
	const path = "http://shop.example.com/.well-known/acme-challenge/x"
	for _, c := range []struct {
		err  error
		want string
	}{
		{refused(HTTP01, "unauthorized", "203.0.113.9: Invalid response from "+path+": 404"),
			"the CA got 404 from 203.0.113.9, which is not a node of this cluster; point the name's DNS record to the nodes"},
		{refused(HTTP01, "unauthorized", "During secondary validation: 2001:db8::9: Invalid response from "+path+": 404"),
			"the CA got 404 from 2001:db8::9, which is not a node of this cluster; point the name's DNS record to the nodes"},
		{refused(HTTP01, "connection", "203.0.113.9: Fetching "+path+": Timeout during connect (likely firewall problem)"),
			"the CA got no response from 203.0.113.9, which is not a node of this cluster; point the name's DNS record to the nodes"},
		{refused(HTTP01, "connection", "198.51.100.1: Fetching "+path+": Connection refused"),
			"the CA got no response from 198.51.100.1, which is a node; " +
				"check that port 80 of that address is routed only to that node"},
		{refused(HTTP01, "connection", "198.51.100.1: Fetching "+path+": Connection refused", "n2"),
			"before the challenge reached these nodes: n2"},
		{refused(TLSALPN01, "unauthorized", `2001:db8::1: Cannot negotiate ALPN protocol "acme-tls/1" for tls-alpn-01 challenge`),
			"from 2001:db8::1, which is a node; check that port 443"},
		{refused(HTTP01, "dns", "DNS problem: NXDOMAIN looking up A for shop.example.com"),
			"create a DNS record that points to the nodes (DNS problem: NXDOMAIN"},
		{refused(DNS01, "unauthorized", "No TXT record found at _acme-challenge.shop.example.com"),
			"did not find the challenge's TXT record"},
		{refused(HTTP01, "caa", "CAA record for example.com prevents issuance"), "a CAA record forbids"},
		{rfc8555.Problem{Type: rfc8555.ProblemTypeRateLimited, Status: 429,
			Detail: "too many certificates (5) already issued for this exact set of identifiers"},
			"rate limited by the CA: too many certificates"},
		{rfc8555.Problem{Type: rfc8555.ProblemTypeRejectedIdentifier, Status: 400, Detail: "policy forbids"},
			"does not issue certificates for this name: policy forbids"},
		{rfc8555.Problem{Type: "urn:example", Status: 400, Title: "A\u202Eb\x1b[31m\n"}, `the CA refused the order: A\u202eb\x1b[31m`},
		{rfc8555.Problem{Status: 400, Detail: strings.Repeat("x", 10_000)}, "…"},
	} {
		if got := explain(c.err, "ssl.acme", nodes); !strings.Contains(got, c.want) || len(got) > 2*maxDetail {
			t.Errorf("%v:\n got %s\nwant %s", c.err, got, c.want)
		}
		if isOutage(c.err) {
			t.Errorf("%v counts as an outage", c.err)
		}
	}
	if got := explain(refused(HTTP01, "unauthorized", "203.0.113.9: Invalid response from "+path+": 404"),
		"ssl.acme", nil); !strings.Contains(got, "check that the name's DNS record points to the nodes") {
		t.Errorf("without known addresses: %s", got)
	}
}

func TestExplainOutage(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{context.DeadlineExceeded, "cannot reach the CA ca.example"},
		{errors.New("invalid character '<' looking for beginning of value"),
			"ca.example is not an ACME server: check ssl.acme.directory"},
		{rfc8555.Problem{Status: 503, Detail: "The service is down for maintenance"}, "is unavailable: The service is down"},
	} {
		if got := explainOutage("ca.example", "ssl.acme", c.err); !strings.Contains(got, c.want) || !isOutage(c.err) {
			t.Errorf("%v: %s", c.err, got)
		}
	}
}

func TestReasonKeepsLinksWhole(t *testing.T) {
	link := "https://ca.example/unpause?jwt=" + strings.Repeat("x", 2000)
	for _, detail := range []string{"Please visit: " + link, strings.Repeat("a.example.com ", 50) + link, link + " and more"} {
		problem := rfc8555.Problem{Type: rfc8555.ProblemTypeRateLimited, Status: 429, Detail: detail}
		got := State{Reason: explain(problem, "ssl.acme", nil), Next: time.Now()}.Describe()
		if !slices.Contains(strings.Fields(got), link) {
			t.Errorf("the reason is %q, want the whole link as a word", got)
		}
	}
	if got := len(shorten(strings.Repeat(link+" ", 100))); got > maxDetail+maxLinks+len("…") {
		t.Errorf("100 links were shortened to %d bytes, want at most %d", got, maxDetail+maxLinks)
	}
}
