package proxy

import (
	"bytes"
	"net/http"
	"regexp"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/filter/rewrite"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// sendResponse sends the response in x.Response to the client, with what the route's policies make of its body.
func (x *Exchange) sendResponse() *Failure {
	if x.route.errorPages != nil {
		if page := x.pageForBackend(); page != nil {
			return x.sendPage(page)
		}
	}
	if x.route.compression != nil {
		if coding := x.selectCoding(); coding != 0 {
			var encoder budget.Claim
			defer encoder.Release()
			if encoder.Grow(x.owner(), budget.Encoders, compression.Memory(coding)+backendBufferSize) {
				return x.sendCompressed(coding)
			}
		}
	}
	return x.downstream.SendResponse()
}

// respond sends a response that the proxy generates. header has the lines that are specific to it.
func (x *Exchange) respond(status int, header, body []byte) *Failure {
	x.out = x.completeHeader(header, 0, status)
	if err := x.downstream.SendOwn(status, x.out, body); err != nil {
		return &Failure{Class: ClassClient, Err: err}
	}
	return nil
}

// completeHeader adds the listener's and the route's headers to the lines in out[start:]. Every final response passes
// through it, whether a backend or the proxy produced it.
func (x *Exchange) completeHeader(out []byte, start, status int) []byte {
	if status >= http.StatusInternalServerError && !hasHeader(out[start:], "x-request-id") {
		out = x.appendRequestID(out)
	}
	if t := x.table; t != nil {
		// RFC 6797 section 7.2 forbids HSTS over plain HTTP.
		if t.HSTS != "" && x.client.HTTPS() && !hasHeader(out[start:], "strict-transport-security") {
			out = append(out, t.HSTS...)
		}
		if t.AltSvc != "" && x.client.Secure && x.downstream.Version() != "3.0" &&
			(t.AltSvcEnd.IsZero() || !x.result.begun.After(t.AltSvcEnd)) {
			out = append(out, t.AltSvc...)
		}
	}
	if x.route == nil {
		return out
	}
	if p := x.route.cors; p != nil && status != http.StatusSwitchingProtocols && cors.Announced(&x.Request) == nil {
		out = p.AppendFields(rewrite.RemoveLines(out, start, cors.IsField), &x.Request)
		if p.Varies() {
			out = appendVary(out, start, "Origin")
		}
	}
	if x.route.secures && status != http.StatusSwitchingProtocols {
		out = appendSecurity(out, start)
	}
	// A 429 for a request that passed the route's limit describes another limit.
	if x.route.rate != nil && (status != http.StatusTooManyRequests || x.rateLimited) {
		out = x.appendRateFields(rewrite.RemoveLines(out, start, isRateField))
	}
	return x.appendAccessFields(out, status)
}

// editHeader applies response_headers to the completed header of a backend's or a route's response.
func (x *Exchange) editHeader(out []byte, start int) (_ []byte, err error) {
	if e := x.route.rules.ResponseFields; e != nil {
		if out, err = e.Apply(out, start, &x.variables); err != nil {
			return nil, err
		}
	}
	if x.identity.Cookies != nil {
		out = makePrivate(out, start)
	}
	return out, nil
}

func (x *Exchange) appendRequestID(out []byte) []byte {
	return append(append(append(out, "X-Request-ID: "...), x.client.RequestID...), "\r\n"...)
}

func hasHeader(lines []byte, name string) bool {
	for line := range bytes.Lines(lines) {
		if len(line) > len(name) && line[len(name)] == ':' && http1.EqualFold(line[:len(name)], name) {
			return true
		}
	}
	return false
}

// makePrivate keeps shared caches from storing a response, which would give its cookies to other clients.
func makePrivate(out []byte, start int) []byte {
	var kept []byte
	for line := range bytes.Lines(out[start:]) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		if !http1.EqualFold(name, "cache-control") {
			continue
		}
		for _, d := range directive.FindAll(value, -1) {
			if name, _, _ := bytes.Cut(d, []byte("=")); !http1.EqualFold(name, "public") &&
				!http1.EqualFold(name, "private") && !http1.EqualFold(name, "s-maxage") {
				kept = append(append(kept, d...), ", "...)
			}
		}
	}
	out = rewrite.RemoveLines(out, start, func(name []byte) bool { // also CDN-Cache-Control (RFC 9213) and its variants
		return bytes.HasSuffix(bytes.ToLower(name), []byte("cache-control")) || http1.EqualFold(name, "surrogate-control")
	})
	return append(append(append(out, "Cache-Control: "...), kept...), "private\r\n"...)
}

// directive matches a Cache-Control directive, whose quoted argument may contain commas.
var directive = regexp.MustCompile(`(?:"[^"\r\n]*"|[^,\s])+`)

// appendVary adds a name in the form "Origin" to Vary, unless a line from start on has it or "*".
func appendVary(out []byte, start int, name string) []byte {
	for line := range bytes.Lines(out[start:]) {
		field, list, _ := bytes.Cut(line, []byte(":"))
		if !http1.EqualFold(field, "vary") {
			continue
		}
		for element, rest := http1.NextElement(bytes.TrimSpace(list)); element != nil; element, rest = http1.NextElement(rest) {
			if string(element) == "*" || bytes.EqualFold(element, []byte(name)) {
				return out
			}
		}
	}
	return append(append(append(out, "Vary: "...), name...), "\r\n"...)
}

// securityFields are added with security_headers. docs/responses.md has the reason for each, and for those that are missing here.
var securityFields = [...]struct{ name, line string }{
	{"x-content-type-options", "X-Content-Type-Options: nosniff\r\n"},
	{"x-frame-options", "X-Frame-Options: SAMEORIGIN\r\n"},
	{"referrer-policy", "Referrer-Policy: strict-origin-when-cross-origin\r\n"},
}

// appendSecurity adds the fields of securityFields that no line from start on has.
func appendSecurity(out []byte, start int) []byte {
	var sent [len(securityFields)]bool
	for line := range bytes.Lines(out[start:]) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		for i := range securityFields {
			sent[i] = sent[i] || http1.EqualFold(name, securityFields[i].name)
		}
		if http1.EqualFold(name, "content-security-policy") && bytes.Contains(value, []byte("frame-ancestors")) {
			sent[1] = true // it replaces X-Frame-Options, and may allow more
		}
	}
	for i, f := range securityFields {
		if !sent[i] {
			out = append(out, f.line...)
		}
	}
	return out
}
