package proxy

import (
	"bytes"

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

// appendPolicies adds the fields of the route's policies to those of a response, which are in out from start on. The proxy's own responses get
// them as well: without them, a page of another site could not read why its request failed.
func (x *Exchange) appendPolicies(out []byte, start int) []byte {
	if p := x.route.cors; p != nil {
		out = p.AppendFields(rewrite.RemoveLines(out, start, cors.IsField), &x.Request)
		if p.Varies() {
			out = appendVary(out, start, "Origin")
		}
	}
	if x.route.secures {
		out = appendSecurity(out, start)
	}
	return out
}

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
