package assertion

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/report"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

const (
	userAgent    = "PyServe-Assertion"
	maxRedirects = 10
)

// outsider is the default client, from a network that is reserved for documentation (RFC 5737).
var outsider = netip.MustParseAddr("192.0.2.1")

// client runs one job.
type client struct {
	proxy     *proxy.Proxy
	listeners []*report.Listener
	run       *fleetv1.AssertionRun
	assertion *fleetv1.Assertion
	member    string
	outcome   *fleetv1.AssertionOutcome

	sentSecret bool // responses may repeat it, so none of their text is reported
	withheld   bool // the last request lacked the secret headers
}

// follow requests the assertion's URL and the redirects from there. It returns the failure, or "".
func (c *client) follow(ctx context.Context) string {
	first, err := url.Parse(c.assertion.GetUrl())
	if err != nil {
		return "invalid URL"
	}

	at := first
	for range maxRedirects + 1 {
		next, failure := c.request(ctx, at, strings.EqualFold(at.Hostname(), first.Hostname()))
		if next != nil {
			at = next
			continue
		}
		if failure != "" && c.withheld {
			failure += "; secret headers are not sent to another owner's route"
		}
		if failure != "" && at != first {
			failure = fmt.Sprintf("redirected to %s: %s", c.describe(at), failure)
		}
		return failure
	}
	return fmt.Sprintf("expected status %s, got a redirect loop through %s",
		model.FormatExpectedStatus(c.assertion), c.describe(at))
}

// describe formats the target of a redirect without the parts that may hold a secret.
func (c *client) describe(u *url.URL) string {
	shown := url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}
	if c.sentSecret || len(shown.Path) > maxActual {
		shown.Path = ""
	}
	return shown.String()[:min(len(shown.String()), maxActual)]
}

// request sends one request. It returns the redirect to follow, or else the failure, if any.
func (c *client) request(ctx context.Context, u *url.URL, ownHost bool) (next *url.URL, failure string) {
	c.outcome.Status, c.outcome.Route, c.outcome.Backend = 0, "", ""
	l := c.listenerFor(u)
	if l == nil {
		return nil, "no listener serves " + u.Scheme + strings.TrimSuffix(" on port "+u.Port(), " on port ")
	}

	var headers []*fleetv1.AssertionHeader
	if ownHost {
		headers = c.assertion.GetHeaders()
	}
	r, result := c.send(ctx, l, u, headers)
	c.withheld = errors.Is(result.Err, proxy.ErrNotAdmitted) && c.run.GetTeam() == ""
	if c.withheld {
		r, result = c.send(ctx, l, u, slices.DeleteFunc(slices.Clone(headers), isSecret))
	}
	if errors.Is(result.Err, proxy.ErrNotAdmitted) {
		return nil, "the URL selects none of the routes of team " + c.run.GetTeam()
	}

	o := c.outcome
	o.Status, o.Route, o.Backend = uint32(r.status), text(result.Route), text(result.Backend)
	o.Maintenance, o.MissedService = result.Maintenance, o.MissedService && !result.Reached
	if l.TLS {
		host := strings.ToLower(u.Hostname())
		if err := l.Certificates.Verify(host, time.Now()); errors.Is(err, certificates.ErrNotCovered) {
			o.Uncertified = append(o.Uncertified, text(host))
		} else if err != nil {
			return nil, err.Error()
		}
	}

	if next := c.redirectOf(u, r); next != nil && c.isOwnHost(u, next) {
		return next, ""
	}
	return nil, c.compare(u, r, result.Err)
}

func isSecret(h *fleetv1.AssertionHeader) bool { return h.GetSecret() }

func (c *client) send(
	ctx context.Context, l *report.Listener, u *url.URL, headers []*fleetv1.AssertionHeader,
) (*response, proxy.SyntheticResult) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	r, hasSecret := &response{}, slices.ContainsFunc(headers, isSecret)
	s := &proxy.Synthetic{
		Client: outsider, Port: uint16(l.BoundPort), ForTeam: c.run.GetTeam() != "",
		Service: c.run.GetService(), Member: c.member, OnlyService: c.outcome.MissedService,
		Admit: func(route string) bool {
			return c.ownerOf(route) == c.run.GetTeam() || c.run.GetTeam() == "" && !hasSecret
		},
		Receive: func(status int, header []byte, body io.Reader) {
			r.read(c.assertion, status, header, body, cancel)
		},
	}
	if address, err := netip.ParseAddr(c.assertion.GetClient()); err == nil {
		s.Client = address
	}
	if l.TLS {
		s.ServerName = u.Hostname()
	}
	if model.IsWebSocketAssertion(c.assertion) {
		r.key = base64.StdEncoding.EncodeToString([]byte(rand.Text()[:16]))
	}
	s.Head = requestHead(u, headers, r.key)

	result := c.proxy.Send(ctx, l.Table, s)
	r.timedOut = errors.Is(ctx.Err(), context.DeadlineExceeded)
	c.sentSecret = c.sentSecret || hasSecret && !errors.Is(result.Err, proxy.ErrNotAdmitted)
	return r, result
}

// ownerOf returns the team that owns a route, or "".
func (c *client) ownerOf(route string) string {
	if team := model.TeamOf(route); team == c.run.GetTeam() || slices.Contains(c.run.GetTeams(), team) {
		return team
	}
	return ""
}

// requestHead returns a GET request, which opens a WebSocket if key is set (RFC 6455 section 4.1).
func requestHead(u *url.URL, headers []*fleetv1.AssertionHeader, key string) []byte {
	head := fmt.Appendf(nil, "GET %s HTTP/1.1\r\n", strings.ReplaceAll(u.RequestURI(), " ", "%20"))
	for _, h := range [][2]string{{"Host", u.Host}, {"User-Agent", userAgent}, {"Accept", "*/*"}} {
		given := func(other *fleetv1.AssertionHeader) bool { return strings.EqualFold(other.GetName(), h[0]) }
		if !slices.ContainsFunc(headers, given) {
			head = fmt.Appendf(head, "%s: %s\r\n", h[0], h[1])
		}
	}
	for _, h := range headers {
		head = fmt.Appendf(head, "%s: %s\r\n", h.GetName(), h.GetValue())
	}
	if key != "" {
		head = append(head, "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"...)
		head = fmt.Appendf(head, "Sec-WebSocket-Key: %s\r\n", key)
	}
	return append(head, "\r\n"...)
}

// listenerFor returns the listener that a URL selects, or nil. A URL with the default port may reach
// a listener through a port mapping.
func (c *client) listenerFor(u *url.URL) *report.Listener {
	secure, standard := u.Scheme == "https" || u.Scheme == "wss", uint64(80)
	if secure {
		standard = 443
	}
	port, _ := strconv.ParseUint(u.Port(), 10, 16)
	port = cmp.Or(port, standard)

	find := func(match func(*report.Listener) bool) *report.Listener {
		for _, l := range c.listeners {
			if l.TLS == secure && (l.TCP == nil || l.TCP.ServesHTTP) && match(l) {
				return l
			}
		}
		return nil
	}
	isPublicPort := slices.ContainsFunc(c.listeners, func(l *report.Listener) bool { // server.https_port
		return secure && l.Table != nil && l.Table.HTTPSPort == int(port)
	})
	exact := find(func(l *report.Listener) bool { return l.HasPort(uint32(port)) })
	if exact != nil || port != standard && !isPublicPort {
		return exact
	}
	return cmp.Or(
		find(func(l *report.Listener) bool { return l.Name == model.ListenerName }),
		find(func(l *report.Listener) bool { return l.Name == model.PlainListenerName }),
		find(func(*report.Listener) bool { return true }))
}

// redirectOf returns the target of a redirect that the assertion does not expect, or nil.
func (c *client) redirectOf(from *url.URL, r *response) *url.URL {
	if !isRedirect(r.status) || model.AllowsStatus(c.assertion, r.status) || r.header.Get("Location") == "" {
		return nil
	}
	to, err := from.Parse(r.header.Get("Location"))
	if err != nil || to.Hostname() == "" {
		return nil
	}
	return to
}

func isRedirect(status int) bool {
	return status/100 == 3 && status != http.StatusMultipleChoices && status != http.StatusNotModified
}

// isOwnHost reports whether the config serves a redirect's target. A route without hosts may be sending
// its clients to another server, and browsers do not follow the redirect of a WebSocket.
func (c *client) isOwnHost(from, to *url.URL) bool {
	if to.Scheme != "http" && to.Scheme != "https" || model.IsWebSocketAssertion(c.assertion) {
		return false
	}
	host := strings.ToLower(to.Hostname())
	return strings.EqualFold(from.Hostname(), host) ||
		slices.ContainsFunc(c.listeners, func(l *report.Listener) bool {
			return l.Table != nil && l.Table.Routes.HasHost([]byte(host))
		})
}

// text converts s to valid UTF-8, as protobuf strings require.
func text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
