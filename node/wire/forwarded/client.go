// Package forwarded reads and writes the headers that proxies use to describe the client: X-Forwarded-For,
// -Proto, -Host, -Port and -Prefix, Forwarded (RFC 7239), X-Real-IP and X-Request-ID.
//
// Anyone can forge these headers, so they are honored only from trusted proxies, and an address chain only up
// to the first untrusted address.
package forwarded

import (
	"bytes"
	"net/netip"
	"slices"
	"strconv"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Pseudonym is the proxy's name in Via, used to detect loops.
const Pseudonym = "pyserve"

// Client describes the client of a request. Set the fields up to Subject, then call Read.
type Client struct {
	Peer   netip.Addr // the other end of the connection
	Secure bool       // the connection uses TLS
	// Offloaded is set if a load balancer has terminated the connection's TLS.
	Offloaded bool
	// Subject is the subject of the verified client certificate, or nil.
	Subject []byte
	// SendsCertificate reports whether backends receive the client's certificate, verified or not.
	SendsCertificate bool
	// ListenerPort is the listener's configured port.
	ListenerPort uint16
	// AddressHeader, if set, is the only header from which a trusted proxy's client address is read.
	AddressHeader string

	// The following fields are set by [Client.Read]. The slices are valid for the lifetime of the request.
	Trusted   bool       // Peer is a trusted proxy
	RealIP    netip.Addr // the nearest address that is not a trusted proxy
	Scheme    []byte     // http or https
	Host      []byte     // the requested authority, possibly empty
	RequestID []byte     // ID from a trusted proxy or newly generated; aliases idBuffer

	sentScheme bool      // Scheme comes from a trusted proxy
	elements   []element // parsed from a trusted Forwarded header
	idBuffer   [maxRequestID]byte
}

var schemeHTTP, schemeHTTPS = []byte("http"), []byte("https")

// Read populates c from r. trusted lists the networks of trusted proxies.
func (c *Client) Read(r *http1.Request, trusted []netip.Prefix) {
	c.Scheme, c.Host = schemeHTTP, r.Authority()
	if c.Secure || c.Offloaded {
		c.Scheme = schemeHTTPS
	}
	c.sentScheme = false
	c.RealIP, c.Trusted, c.elements = c.Peer, contains(trusted, c.Peer), c.elements[:0]
	if !c.Trusted {
		c.RequestID = appendRequestID(c.idBuffer[:0])
		return
	}
	c.readForwardedFor(r, trusted)
	if c.AddressHeader == "" {
		c.readForwarded(r, trusted)
	}
	c.setScheme(firstElement(value(r, http1.XForwardedProto)))
	if sent := firstElement(value(r, http1.XForwardedHost)); len(sent) > 0 {
		c.Host = sent
	}
	if sent := value(r, http1.XRequestID); validRequestID(sent) {
		c.RequestID = append(c.idBuffer[:0], sent...)
	} else {
		c.RequestID = appendRequestID(c.idBuffer[:0])
	}
}

// setScheme normalizes the scheme that a trusted proxy sent, and ignores an unknown one. Traefik sends ws and wss for
// WebSocket handshakes.
func (c *Client) setScheme(sent []byte) {
	switch {
	case http1.EqualFold(sent, "https"), http1.EqualFold(sent, "wss"):
		c.Scheme, c.sentScheme = schemeHTTPS, true
	case http1.EqualFold(sent, "http"), http1.EqualFold(sent, "ws"):
		c.Scheme, c.sentScheme = schemeHTTP, true
	}
}

// HTTPS reports whether the client used TLS, to this proxy or to a trusted proxy in front of it.
func (c *Client) HTTPS() bool { return string(c.Scheme) == "https" }

// SentForwarded reports whether a trusted proxy sent a Forwarded header that describes the client. Otherwise the
// header must be stripped, because applications often prefer it to the X-Forwarded headers.
func (c *Client) SentForwarded() bool { return len(c.elements) > 0 }

// Hostname returns the requested host without a port. It falls back to r's authority if X-Forwarded-Host is
// not a valid host.
func (c *Client) Hostname(r *http1.Request) []byte {
	if host := http1.WithoutPort(c.Host); isHost(host) {
		return host
	}
	return http1.WithoutPort(r.Authority())
}

// Port returns the port to which the client connected, at this proxy or at a trusted proxy in front of it.
func (c *Client) Port(r *http1.Request) uint16 {
	if sent := firstElement(value(r, http1.XForwardedPort)); c.Trusted && len(sent) > 0 {
		if port, err := strconv.ParseUint(string(sent), 10, 16); err == nil && port > 0 {
			return uint16(port)
		}
	}
	switch {
	case !c.sentScheme:
		return c.ListenerPort
	case c.HTTPS():
		return 443
	}
	return 80
}

// Append appends the forwarding headers for a backend. stripped is the path prefix removed by the route.
func (c *Client) Append(out []byte, r *http1.Request, stripped []byte) []byte {
	out = append(out, "X-Forwarded-For: "...)
	if c.Trusted {
		out = c.appendElements(appendForwardedFor(out, r))
	}
	start := len(out)
	out = c.Peer.AppendTo(out)
	peer := out[start:]
	out = append(out, "\r\nX-Forwarded-Proto: "...)
	out = append(out, c.Scheme...)
	if len(c.Host) > 0 {
		out = append(out, "\r\nX-Forwarded-Host: "...)
		out = append(out, c.Host...)
	}
	if len(stripped) > 0 {
		out = c.AppendPrefix(append(out, "\r\nX-Forwarded-Prefix: "...), r, stripped)
	}
	out = append(out, "\r\nX-Real-IP: "...)
	if c.RealIP == c.Peer {
		out = append(out, peer...)
	} else {
		out = c.RealIP.AppendTo(out)
	}
	out = append(out, "\r\nX-Request-ID: "...)
	out = append(out, c.RequestID...)
	return append(out, "\r\n"...)
}

// PrefixField is the lower-case name of X-Forwarded-Prefix.
const PrefixField = "x-forwarded-prefix"

// AppendPrefix appends the X-Forwarded-Prefix value: the prefixes removed by trusted proxies, followed by
// stripped, the prefix removed by this proxy.
func (c *Client) AppendPrefix(out []byte, r *http1.Request, stripped []byte) []byte {
	if c.Trusted && r.Has(http1.XForwardedOther) {
		for i := r.Find(http1.XForwardedOther, 0); i >= 0; i = r.Find(http1.XForwardedOther, i+1) {
			if !http1.EqualFold(r.Name(i), PrefixField) || r.List()[i].Hop {
				continue
			}
			for element, rest := http1.NextElement(r.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
				if element[0] == '/' {
					out = append(out, bytes.TrimRight(element, "/")...)
				}
			}
		}
	}
	return append(out, stripped...)
}

// value returns the first value of the header id that is not marked hop-by-hop, or nil.
func value(r *http1.Request, id http1.ID) []byte {
	for i := r.Find(id, 0); i >= 0; i = r.Find(id, i+1) {
		if !r.List()[i].Hop {
			return r.Value(i)
		}
	}
	return nil
}

// firstElement returns the first list element, which was written by the proxy nearest the client.
func firstElement(list []byte) []byte {
	first, _, _ := bytes.Cut(list, []byte(","))
	return bytes.Trim(first, " \t")
}

func contains(networks []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(a) })
}

// isHost reports whether b contains only characters valid in a host name or IP literal.
func isHost(b []byte) bool {
	for _, c := range b {
		switch {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		case c == '-', c == '.', c == '_', c == '~', c == ':', c == '[', c == ']':
		default:
			return false
		}
	}
	return len(b) > 0
}
