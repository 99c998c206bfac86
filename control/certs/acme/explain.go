package acme

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"

	rfc8555 "github.com/mholt/acmez/v3/acme"

	"github.com/pyserve/pyserve/config/visible"
)

// Maximum lengths in bytes of the text and links quoted from a CA's error. Let's Encrypt's unpause link alone
// can exceed maxDetail.
const (
	maxDetail = 300
	maxLinks  = 6000
)

// detailOf returns the CA's description of a problem.
func detailOf(p rfc8555.Problem) string {
	kind := strings.TrimPrefix(p.Type, rfc8555.ProblemTypeNamespace)
	text := cmp.Or(p.Detail, p.Title, kind, fmt.Sprintf("status %d", p.Status))
	for _, sub := range p.Subproblems {
		text = joinClauses(text, sub.Detail)
	}
	return shorten(text)
}

// shorten escapes text and truncates it to maxDetail bytes, preserving HTTPS links.
func shorten(text string) string {
	var words []string
	left, linksLeft := maxDetail, maxLinks
	for word := range strings.FieldsSeq(text) {
		switch word = visible.Text(word); {
		case strings.Contains(word, "https://") && len(word) < linksLeft:
			words, linksLeft = append(words, word), linksLeft-len(word)-1
		case len(word) <= left:
			words, left = append(words, word), max(left-len(word)-1, 0)
		case left >= 0:
			words, left = append(words, strings.ToValidUTF8(word[:left], "")+"…"), -1
		}
	}
	return strings.Join(words, " ")
}

// joinClauses joins two parts of a reason with a semicolon. If a ends with a URL, a space is inserted before the
// semicolon to keep the URL clickable.
func joinClauses(a, b string) string {
	switch {
	case a == "":
		return b
	case strings.HasPrefix(a[strings.LastIndexByte(a, ' ')+1:], "https://"):
		return a + " ; " + b
	}
	return a + "; " + b
}

// explain describes why issuance failed for a name and how to fix the problem. key names the config section that
// holds the CA's settings.
func explain(err error, key string, nodes []netip.Addr) string {
	if e, ok := errors.AsType[nameError](err); ok {
		return shorten(string(e))
	}
	if e, ok := errors.AsType[*challengeError](err); ok {
		return e.explain(key, nodes)
	}
	problem, ok := errors.AsType[rfc8555.Problem](err)
	if !ok {
		return shorten(err.Error())
	}
	detail := detailOf(problem)
	switch problem.Type {
	case rfc8555.ProblemTypeRateLimited:
		return "rate limited by the CA: " + detail
	case rfc8555.ProblemTypeRejectedIdentifier:
		return "the CA does not issue certificates for this name: " + detail
	case rfc8555.ProblemTypeExternalAccountRequired:
		return "the CA requires an external account binding: set " + key + ".eab"
	case rfc8555.ProblemTypeInvalidContact, rfc8555.ProblemTypeUnsupportedContact:
		return "the CA rejected ssl.acme.email: " + detail
	case rfc8555.ProblemTypeUserActionRequired:
		return "the CA requires an action, such as accepting new terms: " + cmp.Or(shorten(problem.Instance), detail)
	case rfc8555.ProblemTypeCAA:
		return "a CAA record forbids issuance by this CA: add the CA to the record (" + detail + ")"
	}
	return "the CA refused the order: " + detail
}

var (
	// addressInDetail matches possible IP addresses. Let's Encrypt's error details start with the address it
	// contacted.
	addressInDetail = regexp.MustCompile(`[0-9A-Fa-f]*[.:][0-9A-Fa-f.:]*[0-9A-Fa-f]`)
	statusInDetail  = regexp.MustCompile(`(?:: |returned )([1-5][0-9][0-9])\b`)
)

func (e *challengeError) explain(key string, nodes []netip.Addr) string {
	detail := detailOf(e.problem)
	switch {
	case e.problem.Type == rfc8555.ProblemTypeCAA:
		return explain(e.problem, key, nodes)
	case e.problem.Type == rfc8555.ProblemTypeServerInternal:
		return "validation failed because of an error at the CA: " + detail
	case e.kind == DNS01:
		return "the CA did not find the challenge's TXT record: check that changes by ssl.acme.dns reach the zone's " +
			"public name servers (" + detail + ")"
	case e.problem.Type == rfc8555.ProblemTypeDNS:
		return "the CA cannot resolve the name: create a DNS record that points to the nodes (" + detail + ")"
	case len(e.late) > 0:
		return fmt.Sprintf("validation failed before the challenge reached these nodes: %s (%s)",
			strings.Join(e.late, ", "), detail)
	}
	port, got := "80", "the CA got the wrong response"
	if e.kind == TLSALPN01 {
		port = "443"
	}
	if status := statusInDetail.FindStringSubmatch(detail); status != nil {
		got = "the CA got " + status[1]
	} else if e.problem.Type == rfc8555.ProblemTypeConnection {
		got = "the CA got no response"
	}
	address := firstAddress(detail)
	if address.IsValid() {
		got += " from " + address.String()
	}
	switch {
	case !address.IsValid() || len(nodes) == 0:
		return fmt.Sprintf("%s; check that the name's DNS record points to the nodes and that port %s reaches them (%s)",
			got, port, detail)
	case !slices.Contains(nodes, address):
		return got + ", which is not a node of this cluster; point the name's DNS record to the nodes"
	}
	return fmt.Sprintf("%s, which is a node; check that port %s of that address is routed only to that node (%s)",
		got, port, detail)
}

func firstAddress(text string) netip.Addr {
	for _, word := range addressInDetail.FindAllString(text, -1) {
		if a, err := netip.ParseAddr(word); err == nil {
			return a.Unmap()
		}
		if a, err := netip.ParseAddrPort(word); err == nil {
			return a.Addr().Unmap()
		}
	}
	return netip.Addr{}
}

// explainOutage describes why a CA is unusable and how to fix the problem. key names the config section that
// holds the CA's settings.
func explainOutage(host, key string, err error) string {
	if problem, ok := errors.AsType[rfc8555.Problem](err); ok {
		return fmt.Sprintf("the CA %s is unavailable: %s", host, detailOf(problem))
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err // drop the URL
	}
	switch invalid, ok := errors.AsType[x509.CertificateInvalidError](err); {
	case ok && invalid.Reason == x509.Expired:
		return fmt.Sprintf("the TLS certificate of the CA %s is expired or not yet valid: check this control node's clock", host)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Sprintf("the TLS certificate of the CA %s is not trusted: set %s.ca_file", host, key)
	case errors.As(err, new(*net.OpError)), errors.As(err, new(*net.DNSError)), errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("cannot reach the CA %s: allow outgoing HTTPS from every control node, or set HTTPS_PROXY (%s)",
			host, shorten(err.Error()))
	}
	return fmt.Sprintf("%s is not an ACME server: check %s.directory (%s)", host, key, shorten(err.Error()))
}
