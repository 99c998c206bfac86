package proxy

import (
	"bytes"

	"github.com/pyserve/pyserve/node/budget"
	"github.com/pyserve/pyserve/node/filter/compression"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// sendResponse sends the response in x.Response to the client, with what the route's policies make of its body.
func (x *Exchange) sendResponse() *Failure {
	if x.route.compression != nil && x.pageForBackend() == nil {
		if coding := x.selectCoding(); coding != 0 {
			var encoder budget.Claim
			defer encoder.Release()
			if encoder.Grow(x.owner(), budget.Encoders, compression.Memory(coding)+backendBufferSize) {
				return x.sendCompressed(coding)
			}
		}
	}
	return x.relay()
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
