package proxy

import (
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/pyserve/pyserve/node/filter"
	"github.com/pyserve/pyserve/node/wire/grpcweb"
	"github.com/pyserve/pyserve/node/wire/http1"
)

// The types of the proxy's error responses. The first is for clients without a preference, unless the route has a page.
var refusalTypes = [...]string{"text/plain", "application/json", "text/html"}

// respondError sends an error response: one sentence and the request's ID.
func (x *Exchange) respondError(status int, sentence string) error {
	switch {
	case x.webCall != grpcweb.None:
		return x.respondWebCall(status, sentence)
	case isGRPC(&x.Request):
		return x.respondGRPC(status, sentence)
	}
	var kind string
	var body []byte
	if page := x.ownPage(status); page != nil {
		kind, body = page.Type, page.Append(nil, status, string(x.client.RequestID))
	} else {
		kind = preferred(x.acceptHeader(), refusalTypes[0])
		body = refusalBody(kind, status, sentence, string(x.client.RequestID))
	}
	r := x.errorResponse(status, kind, body)
	if f := x.filterResponse(r); f != nil {
		return f.Err
	}
	return x.downstream.SendOwn(status, r.Header.Buf, r.Body)
}

// errorResponse returns an error response that has not passed the filters yet.
func (x *Exchange) errorResponse(status int, kind string, body []byte) *filter.Response {
	r := x.ctx.Respond(status, body)
	r.Kind, r.Header.Buf = filter.Error, append(r.Header.Buf, x.errorHeader...)
	h := &r.Header
	h.AddContentType(kind)
	h.Add("Cache-Control", "no-store")
	h.Add("X-Content-Type-Options", "nosniff")
	h.AddBytes("X-Request-ID", x.client.RequestID)
	switch {
	case status == http.StatusMethodNotAllowed && x.webCall != grpcweb.None: // see checkWebCall
		h.Add("Allow", "POST")
	case status == http.StatusServiceUnavailable && !h.Has("retry-after"):
		h.AddRetryAfter(time.Second)
	}
	return r
}

// appendErrorFields appends the header of a call's error response.
func (x *Exchange) appendErrorFields(out []byte, status int, kind string, size int) []byte {
	r := x.errorResponse(status, kind, make([]byte, size))
	x.filterResponse(r)
	return append(out, r.Header.Buf...)
}

// checkConnection rejects a request that must not come over this connection, or with a body.
func (x *Exchange) checkConnection() *Failure {
	r := &x.Request
	switch {
	case r.HTTPS && !x.client.Secure && !x.client.Trusted: // RFC 9110 section 7.4
		return refused(http.StatusMisdirectedRequest, "An https URL cannot be requested over a connection without TLS.", nil)
	case r.Method == http1.TRACE && r.Framing != http1.None: // RFC 9110 section 9.3.8
		return refused(http.StatusBadRequest, "A TRACE request must not have a body.", nil)
	}
	return nil
}

// acceptHeader returns the Accept fields as one list.
func (x *Exchange) acceptHeader() string {
	if x.accept != "" {
		return x.accept
	}
	var list []string
	for i := x.Request.Find(http1.Accept, 0); i >= 0; i = x.Request.Find(http1.Accept, i+1) {
		list = append(list, string(x.Request.Value(i)))
	}
	return strings.Join(list, ",")
}

// acceptIn returns the same for a head that could not be parsed. Only the type of the error response depends on it.
func acceptIn(head []byte) string {
	var list []string
	begun := false // empty lines may stand before a head (RFC 9112 section 2.2)
	for line := range strings.Lines(string(head)) {
		line = strings.TrimRight(line, "\r\n")
		if line == "" && begun {
			break
		}
		begun = begun || line != ""
		if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, "Accept") {
			list = append(list, value)
		}
	}
	return strings.Join(list, ",")
}

func refusalBody(kind string, status int, sentence, id string) []byte {
	switch kind {
	case "application/json":
		body, err := json.Marshal(struct {
			Status    int    `json:"status"`
			Error     string `json:"error"`
			RequestID string `json:"request_id"`
		}{status, sentence, id})
		if err != nil {
			panic(fmt.Sprintf("marshal refusal: %v", err)) // strings and a number always marshal
		}
		return append(body, '\n')
	case "text/html":
		title := fmt.Sprintf("%d %s", status, http.StatusText(status))
		return fmt.Appendf(nil, "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><title>%s</title></head>\n"+
			"<body><h1>%s</h1><p>%s</p><p><small>Request %s</small></p></body></html>\n",
			title, title, html.EscapeString(sentence), html.EscapeString(id))
	default:
		return fmt.Appendf(nil, "%s (request %s)\n", sentence, id)
	}
}

// preferred selects the type with the highest quality in Accept (RFC 9110 section 12.5.1). Between equals, a type that is named
// precedes one that only a wildcard matches, and then the order counts: many clients that want JSON send "application/json,
// text/plain, */*". first is for clients without a preference.
func preferred(accept, first string) string {
	ranges := parseAccept(accept)
	best, chosen := acceptRange{}, first
	for _, kind := range [...]string{first, refusalTypes[0], refusalTypes[1], refusalTypes[2]} {
		if match, ok := bestRange(ranges, kind); ok && match.quality > 0 && match.before(best) {
			best, chosen = match, kind
		}
	}
	return chosen
}

// acceptRange is one element of Accept.
type acceptRange struct {
	kind     string
	quality  float64
	specific int // 2: type and subtype, 1: type/*, 0: */*
	place    int // from 1, in the list
}

// before orders ranges by preference; the zero value comes last.
func (a acceptRange) before(b acceptRange) bool {
	if a.quality != b.quality {
		return a.quality > b.quality
	}
	if a.specific != b.specific {
		return a.specific > b.specific
	}
	return b.place == 0 || a.place < b.place
}

func parseAccept(list string) []acceptRange {
	var out []acceptRange
	for element := range strings.SplitSeq(list, ",") {
		kind, parameters, _ := strings.Cut(element, ";")
		a := acceptRange{kind: strings.ToLower(strings.TrimSpace(kind)), quality: 1, specific: 2, place: len(out) + 1}
		switch {
		case a.kind == "":
			continue
		case a.kind == "*/*":
			a.specific = 0
		case strings.HasSuffix(a.kind, "/*"):
			a.specific = 1
		}
		for parameter := range strings.SplitSeq(parameters, ";") {
			name, value, _ := strings.Cut(parameter, "=")
			if strings.EqualFold(strings.TrimSpace(name), "q") {
				quality, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
				if err != nil || !(quality >= 0 && quality <= 1) {
					quality = 0
				}
				a.quality = quality
			}
		}
		out = append(out, a)
	}
	return out
}

// bestRange returns the most specific range that matches kind. Its quality counts, not that of a wildcard.
func bestRange(ranges []acceptRange, kind string) (best acceptRange, ok bool) {
	major, _, _ := strings.Cut(kind, "/")
	for _, a := range ranges {
		if a.kind != kind && a.kind != major+"/*" && a.kind != "*/*" {
			continue
		}
		if !ok || a.specific > best.specific {
			best, ok = a, true
		}
	}
	return best, ok
}
