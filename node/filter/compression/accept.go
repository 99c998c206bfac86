package compression

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Select returns the content coding with the highest quality value in Accept-Encoding; the policy's order breaks
// ties. It returns 0 if the client accepts none of the policy's codings or prefers an uncompressed body (RFC
// 9110 section 12.5.3).
func (p *Policy) Select(r *http1.Request) Coding {
	if !r.Has(http1.AcceptEncoding) || hasDirective(&r.Head, "no-transform") { // RFC 9111 section 5.2.1.6
		return 0
	}
	var q qualities
	for i := r.Find(http1.AcceptEncoding, 0); i >= 0; i = r.Find(http1.AcceptEncoding, i+1) {
		for element, rest := http1.NextElement(r.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			q.add(element)
		}
	}
	best, chosen := max(q.of(identity), 1), Coding(0)
	for _, c := range p.codings {
		if quality := q.of(c); quality > best || quality == best && chosen == 0 {
			best, chosen = quality, c
		}
	}
	return chosen
}

// identity is the index of the uncompressed coding in qualities.
const identity Coding = 0

// qualities holds the Accept-Encoding weights. Each is stored as the q-value times 1000, plus 1, so that zero
// means the coding is not listed.
type qualities struct {
	listed [numCodings]int
	others int // weight of "*"
}

func (q *qualities) of(c Coding) int {
	switch {
	case q.listed[c] > 0:
		return q.listed[c] - 1
	case q.others > 0:
		return q.others - 1
	}
	return 0
}

// add parses and records an element such as "gzip;q=0.5".
func (q *qualities) add(element []byte) {
	name, parameters, _ := bytes.Cut(element, []byte(";"))
	quality := qualityOf(parameters) + 1
	switch name = bytes.TrimSpace(name); {
	case string(name) == "*":
		q.others = quality
	case http1.EqualFold(name, "identity"):
		q.listed[identity] = quality
	case http1.EqualFold(name, "x-gzip"): // RFC 9110 section 8.4.1.3
		q.listed[resourcev1.Coding_CODING_GZIP] = quality
	default:
		for c, known := range names {
			if http1.EqualFold(name, known) {
				q.listed[c] = quality
			}
		}
	}
}

// qualityOf returns the weight in thousandths (RFC 9110 section 12.4.2). An invalid weight is 0, since an
// uncompressed body is always safe.
func qualityOf(parameters []byte) int {
	name, value, found := bytes.Cut(bytes.TrimSpace(parameters), []byte("="))
	if len(bytes.TrimSpace(parameters)) == 0 {
		return 1000
	}
	value = bytes.TrimSpace(value)
	if !found || !http1.EqualFold(bytes.TrimSpace(name), "q") || len(value) == 0 || len(value) > len("0.000") ||
		len(value) > 1 && value[1] != '.' {
		return 0
	}
	quality, unit := 0, 1000
	for i, c := range value {
		if i == 1 {
			continue
		}
		if c < '0' || c > '9' {
			return 0
		}
		quality += int(c-'0') * unit
		unit /= 10
	}
	if quality > 1000 {
		return 0
	}
	return quality
}
