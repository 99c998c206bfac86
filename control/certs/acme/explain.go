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
	"time"

	rfc8555 "github.com/mholt/acmez/v3/acme"

	"github.com/pyserve/pyserve/config/visible"
)

// problemOfName is why there is no certificate for a name, as a sentence for the operator. Other names are not affected.
type problemOfName string

func (p problemOfName) Error() string { return string(p) }

// postponed ends a job that failed in nothing, and begins it again after a while.
type postponed struct {
	wait time.Duration
	why  string
}

func (p *postponed) Error() string { return "postponed: " + p.why }

// refusedChallenge is the authority's decision that the cluster does not control the name.
type refusedChallenge struct {
	kind    string
	problem rfc8555.Problem
	late    []string // nodes that did not have the challenge
}

func (r *refusedChallenge) Error() string { return r.problem.Error() }

// isAuthorityFailure reports whether a request failed at the authority or on the way there, whatever it was for.
func isAuthorityFailure(err error) bool {
	if errors.As(err, new(problemOfName)) || errors.As(err, new(*refusedChallenge)) {
		return false
	}
	problem, ok := errors.AsType[rfc8555.Problem](err)
	return !ok || problem.Status >= 500 || problem.Type == rfc8555.ProblemTypeServerInternal || problem.Type == rfc8555.ProblemTypeBadNonce
}

// maxDetail bounds the text of an authority in a reason, in bytes.
const maxDetail = 300

// detailOf returns an authority's own words.
func detailOf(p rfc8555.Problem) string {
	text := cmp.Or(p.Detail, p.Title, strings.TrimPrefix(p.Type, rfc8555.ProblemTypeNamespace), fmt.Sprintf("status %d", p.Status))
	for _, sub := range p.Subproblems {
		text += "; " + sub.Detail
	}
	return short(text)
}

func short(text string) string {
	text = visible.Text(strings.Join(strings.Fields(text), " "))
	if len(text) > maxDetail {
		text = strings.ToValidUTF8(text[:maxDetail], "") + "…"
	}
	return text
}

// explain returns why there is no certificate for a name, and what to do.
func explain(err error, nodes []netip.Addr) string {
	if own, ok := errors.AsType[problemOfName](err); ok {
		return short(string(own))
	}
	if refused, ok := errors.AsType[*refusedChallenge](err); ok {
		return refused.explain(nodes)
	}
	problem, ok := errors.AsType[rfc8555.Problem](err)
	if !ok {
		return short(err.Error())
	}
	detail := detailOf(problem)
	switch problem.Type {
	case rfc8555.ProblemTypeRateLimited:
		return "the authority's rate limit is reached: " + detail
	case rfc8555.ProblemTypeRejectedIdentifier:
		return "the authority issues no certificates for this name: " + detail
	case rfc8555.ProblemTypeExternalAccountRequired:
		return "the authority needs an account that exists there: write its key as ssl.acme.eab"
	case rfc8555.ProblemTypeInvalidContact, rfc8555.ProblemTypeUnsupportedContact:
		return "the authority does not accept ssl.acme.email: " + detail
	case rfc8555.ProblemTypeUserActionRequired:
		return "the authority asks for an action, such as to accept new terms: " + cmp.Or(short(problem.Instance), detail)
	case rfc8555.ProblemTypeCAA:
		return "a CAA record forbids this authority to issue certificates: add the authority to it (" + detail + ")"
	}
	return "the authority refuses: " + detail
}

var (
	// addressInDetail matches what may be an address. Let's Encrypt begins with it.
	addressInDetail = regexp.MustCompile(`[0-9A-Fa-f]*[.:][0-9A-Fa-f.:]*[0-9A-Fa-f]`)
	statusInDetail  = regexp.MustCompile(`(?:: |returned )([1-5][0-9][0-9])\b`)
)

func (r *refusedChallenge) explain(nodes []netip.Addr) string {
	detail := detailOf(r.problem)
	switch {
	case r.problem.Type == rfc8555.ProblemTypeCAA:
		return explain(r.problem, nodes)
	case r.kind == DNS01:
		return "the authority did not find the TXT record of the challenge: check that the zone's public servers have what ssl.acme.dns changes (" + detail + ")"
	case r.problem.Type == rfc8555.ProblemTypeDNS:
		return "the authority found no address: create a DNS record that points to the nodes (" + detail + ")"
	case len(r.late) > 0:
		return fmt.Sprintf("the authority was refused, and these nodes had not received the challenge: %s (%s)", strings.Join(r.late, ", "), detail)
	}
	port, from, got := "80", "", "the authority got another response than the cluster's"
	if r.kind == TLSALPN01 {
		port = "443"
	}
	if status := statusInDetail.FindStringSubmatch(detail); status != nil {
		got = "the authority got " + status[1]
	} else if r.problem.Type == rfc8555.ProblemTypeConnection {
		got = "the authority got no response"
	}
	address := addressIn(detail)
	if address.IsValid() {
		from = " from " + address.String()
	}
	switch {
	case !address.IsValid() || len(nodes) == 0:
		return fmt.Sprintf("%s%s; check that its DNS record points to the nodes, and that port %s reaches them (%s)", got, from, port, detail)
	case !slices.Contains(nodes, address):
		return got + from + ", which is no node of this cluster; point its DNS record to the nodes"
	}
	return fmt.Sprintf("%s%s, which is a node; check that port %s of that address reaches the node and nothing else (%s)", got, from, port, detail)
}

// addressIn returns the first IP address in a text.
func addressIn(text string) netip.Addr {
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

// explainAuthority returns why an authority cannot be used, and what to do. The authority is named by its host.
func explainAuthority(host string, err error) string {
	wrong, ok := errors.AsType[x509.CertificateInvalidError](err)
	if problem, refused := errors.AsType[rfc8555.Problem](err); refused {
		return fmt.Sprintf("the certificate authority %s has a problem: %s", host, detailOf(problem))
	}
	if inRequest, is := errors.AsType[*url.Error](err); is {
		err = inRequest.Err // without the URL
	}
	switch {
	case ok && wrong.Reason == x509.Expired:
		return fmt.Sprintf("the certificate of the authority %s is not valid now: check the clock of this control", host)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Sprintf("the certificate authority %s has a certificate of an unknown authority: write ssl.acme.ca_file", host)
	case errors.As(err, new(*net.OpError)), errors.As(err, new(*net.DNSError)), errors.Is(err, context.DeadlineExceeded):
		return fmt.Sprintf("control cannot reach the certificate authority %s: allow outgoing HTTPS from every control, or set HTTPS_PROXY there (%s)", host, short(err.Error()))
	}
	return fmt.Sprintf("%s does not respond as a certificate authority: check ssl.acme.directory (%s)", host, short(err.Error()))
}
