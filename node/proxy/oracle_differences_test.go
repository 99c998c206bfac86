package proxy_test

import (
	"net/http"
	"net/textproto"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// The oracle is a reference proxy built on httputil.ReverseProxy, see referenceProxy. The same requests and
// responses pass through both proxies. The backend and the client must receive the same bytes from both,
// except for the differences listed here. Only these differences are normalized before the comparison. "Ours"
// is PyServe, "theirs" is the reference proxy.

// A difference is an intended difference between the output of the two proxies.
type difference struct {
	name, why string
	// An example: a request and its response.
	request, response string
	// normalize removes the difference from the messages of one proxy or both.
	normalize func(*parsedTrial)
	// chance marks a difference that depends on timing. normalize then always changes the messages of both proxies.
	chance bool
}

const (
	plainGet      = "GET /api HTTP/1.1\r\nHost: x\r\n\r\n"
	chunkedPut    = "PUT /api HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n"
	datedResponse = "HTTP/1.1 200 OK\r\nDate: Mon, 01 Jan 2001 00:00:00 GMT\r\nContent-Type: text/plain\r\n"
)

var differences = []difference{
	{
		name: "case of field names", why: "ours keeps the sender's case; field names are case-insensitive (RFC 9110 section 5.1)",
		request: "GET /api HTTP/1.1\r\nHost: x\r\nx-lower: 1\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.all(func(m *message) {
				for _, section := range [][]line{m.fields, m.trailers} {
					for i := range section {
						section[i].name = textproto.CanonicalMIMEHeaderKey(section[i].name)
					}
				}
			})
		},
	},
	{
		name: "chunk sizes", why: "ours keeps the sender's chunks; their boundaries have no meaning (RFC 9112 section 7.1)",
		request: chunkedPut + "\r\n1\r\na\r\n2\r\nbc\r\n0\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.all(func(m *message) { m.body = []string{strings.Join(m.body, "")} })
		},
	},
	{
		name: "request ID", why: "128 random bits, unless a trusted client sends an ID",
		request: plainGet, response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.backend.each(func(m *message) {
				if id := m.get("X-Request-Id"); len(id) == len(generatedID) && strings.Trim(id, "0123456789abcdef") == "" {
					m.set("X-Request-Id", "generated")
				}
			})
		},
	},
	{
		name: "request ID in 5xx responses", why: "ours adds it, so that users can quote it to pyservectl why",
		request: plainGet, response: strings.Replace(datedResponse, "200 OK", "502 Bad Gateway", 1) + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.client.each(func(m *message) {
				if m.status() >= 500 {
					m.drop("X-Request-Id")
				}
			})
		},
	},
	{
		name: "Content-Length: 0 in requests",
		why: "theirs adds it to PUT, POST and PATCH, and removes it from other methods; ours forwards it unchanged (RFC 9110 " +
			"section 8.6: it is optional)",
		request: "PUT /api HTTP/1.1\r\nHost: x\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.backend.each(func(m *message) {
				if m.get("Content-Length") == "0" {
					m.drop("Content-Length")
				}
			})
		},
	},
	{
		name:    "Expect without a body",
		why:     "RFC 9110 section 10.1.1: a client must not send it; ours removes it",
		request: "GET /api HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.backend.each(func(m *message) {
				if m.how == boundNot {
					m.drop("Expect")
				}
			})
		},
	},
	{
		name: "empty User-Agent", why: "theirs removes it: in net/http, an empty value means no User-Agent",
		request: "GET /api HTTP/1.1\r\nHost: x\r\nUser-Agent:\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.backend.each(func(m *message) {
				if m.get("User-Agent") == "" {
					m.drop("User-Agent")
				}
			})
		},
	},
	{
		name: "Pragma", why: "theirs adds Cache-Control; Pragma is deprecated (RFC 9111 section 5.4)",
		request: "GET /api HTTP/1.1\r\nHost: x\r\nPragma: no-cache\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.all(func(m *message) { // also from ours, if the sender sent both
				if m.get("Pragma") == "no-cache" && m.get("Cache-Control") == "no-cache" {
					m.drop("Cache-Control")
				}
			})
		},
	},
	{
		name: "Trailer field", why: "ours forwards it unchanged; theirs writes a new one from a set of names (RFC 9110 section 6.6.2)",
		request:  chunkedPut + "Trailer: x-b , X-A\r\nTrailer: x-b\r\n\r\n0\r\nX-A: 1\r\nx-b: 2\r\n\r\n",
		response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.all(func(m *message) {
				var names []string
				for _, value := range m.values("Trailer") {
					for name := range strings.SplitSeq(value, ",") {
						names = append(names, textproto.CanonicalMIMEHeaderKey(strings.TrimSpace(name)))
					}
				}
				slices.Sort(names)
				if m.drop("Trailer"); names != nil {
					m.fields = append(m.fields, line{"Trailer", strings.Join(slices.Compact(names), ", ")})
				}
			})
		},
	},
	{
		name:    "request trailers about the client or the content",
		why:     "RFC 9110 section 6.5.1: ours removes them, because some recipients merge trailers into the header",
		request: chunkedPut + "\r\n0\r\nX-Forwarded-For: 6.6.6.6\r\nX-A: 1\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			for _, m := range s.backend.theirs {
				m.trailers = slices.DeleteFunc(m.trailers, func(l line) bool {
					return slices.Contains([]string{
						"x-forwarded-for", "authorization", "cookie", "set-cookie", "x_real_ip",
					}, strings.ToLower(l.name))
				})
			}
		},
	},
	{
		name: "Authorization as a response trailer", why: "net/http does not send it; gRPC metadata can have any name",
		request:  plainGet,
		response: datedResponse + "Trailer: Authorization\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nAuthorization: a\r\n\r\n",
		normalize: func(s *parsedTrial) {
			for _, m := range slices.Concat(s.client.ours, s.client.theirs) {
				m.keepTrailers("Authorization", 0)
			}
		},
	},
	{
		name: "trailer with the name of a header field", why: "theirs uses one map for both and repeats the header's values",
		request: plainGet, response: datedResponse + "X-A: 1\r\nTrailer: X-A\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX-A: 2\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, response, _, theirs *message) {
				for _, l := range response.trailers {
					if response.values(l.name) != nil {
						theirs.keepTrailers(l.name, len(l.named(response.trailers)))
					}
				}
			})
		},
	},
	{
		name: "100 Continue sent by the proxy",
		why: "RFC 9110 section 10.1.1 lets a proxy send it; ours leaves it to the backend, which may reject the request. " +
			"Theirs sends it when it first reads the body, sometimes in addition to the " +
			"backend's own",
		request:  "POST /api HTTP/1.1\r\nHost: x\r\nX-Silent: 1\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\nabc",
		response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			sent, number := continues(s.responses), 0 // request index
			theirs := continues(s.client.theirs)
			s.client.theirs = slices.DeleteFunc(s.client.theirs, func(m *message) bool {
				if m.status() >= 200 {
					number++
				}
				own := m.status() == 100 && m.fields == nil && theirs[number] > sent[number]
				if own {
					theirs[number]--
				}
				return own
			})
		},
	},
	{
		name: "reason phrase", why: "ours forwards it unchanged; it has no meaning (RFC 9112 section 4)",
		request: plainGet, response: strings.Replace(datedResponse, "OK", "Fine", 1) + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.client.each(func(m *message) { m.first = m.first[:len("HTTP/1.1 200")] })
		},
	},
	{
		name: "426", why: "RFC 9110 section 15.5.22: the response MUST contain Upgrade; only ours forwards it",
		request: plainGet, response: strings.Replace(datedResponse, "200 OK", "426 Upgrade Required", 1) +
			"Connection: Upgrade\r\nUpgrade: x/1\r\nContent-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, _, ours, _ *message) {
				if ours.status() == 426 {
					ours.drop("Upgrade")
					ours.set("Connection", strings.TrimSuffix(strings.TrimSuffix(ours.get("Connection"), "Upgrade"), ", "))
					if ours.get("Connection") == "" {
						ours.drop("Connection")
					}
				}
			})
		},
	},
	{
		name: "close with keep-alive", why: "RFC 9112 section 9.3: close has precedence; theirs keeps an HTTP/1.0 connection open",
		request: "GET /api HTTP/1.0\r\nConnection: keep-alive, close\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(request, _, _, theirs *message) {
				if request.closes() && theirs.get("Connection") == "keep-alive" {
					theirs.drop("Connection")
				}
			})
		},
	},
	{
		name:     "keep-alive in a later Connection field",
		why:      "RFC 9110 section 5.3: all Connection fields form one list; theirs reads only the first",
		request:  "GET /api HTTP/1.0\r\nConnection: x\r\nConnection: keep-alive\r\n\r\n",
		response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(request, _, ours, _ *message) {
				if ours.get("Connection") == "keep-alive" && !strings.Contains(strings.ToLower(request.get("Connection")), "keep-alive") {
					ours.drop("Connection")
				}
			})
		},
	},
	{
		name: "version of responses to HTTP/1.0", why: "RFC 9110 section 2.5: a server sends its own version",
		request: "GET /api HTTP/1.0\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			for _, m := range s.client.theirs {
				m.first = strings.Replace(m.first, "HTTP/1.0", "HTTP/1.1", 1)
			}
		},
	},
	{
		name: "Connection: close to HTTP/1.0",
		why: "ours sends it, although close is the default of HTTP/1.0 (RFC 9112 section 9.6: a server " +
			"SHOULD)",
		request: "GET /api HTTP/1.0\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(request, _, ours, _ *message) {
				if strings.HasSuffix(request.first, "HTTP/1.0") && ours.get("Connection") == "close" {
					ours.drop("Connection")
				}
			})
		},
	},
	{
		name: "1xx to HTTP/1.0", why: "RFC 9110 section 15.2: a server MUST NOT send it; theirs does",
		request:  "GET /api HTTP/1.0\r\n\r\n",
		response: "HTTP/1.1 103 Early Hints\r\nX-A: 1\r\n\r\n" + datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			number := 0 // request index
			s.client.theirs = slices.DeleteFunc(s.client.theirs, func(m *message) bool {
				if m.status() >= 200 {
					number++
					return false
				}
				return strings.HasSuffix(s.requests[number].first, "HTTP/1.0")
			})
		},
	},
	{
		name: "hop-by-hop fields of 1xx", why: "RFC 9110 section 7.6.1 applies to them too; theirs forwards the fields",
		request: plainGet, response: "HTTP/1.1 103 Early Hints\r\nConnection: X-Hop\r\nX-Hop: 1\r\nKeep-Alive: x\r\n\r\n" +
			datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.client.each(func(m *message) {
				if m.status() < 200 {
					for _, name := range append(strings.Split(m.get("Connection"), ", "), "Connection", "Keep-Alive") {
						m.drop(name)
					}
				}
			})
		},
	},
	{
		name:    "Connection options with close",
		why:     "RFC 9110 section 7.6.1: the named fields are hop-by-hop; theirs forwards them if Connection contains close",
		request: plainGet, response: datedResponse + "Connection: X-Hop, close\r\nX-Hop: 1\r\nContent-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, response, _, theirs *message) {
				for _, value := range response.values("Connection") {
					for name := range strings.SplitSeq(value, ",") {
						theirs.drop(strings.TrimSpace(name))
					}
				}
			})
		},
	},
	{
		name:    "missing Content-Type",
		why:     "theirs adds a guessed type; ours adds none (RFC 9110 section 8.3)",
		request: plainGet, response: "HTTP/1.1 200 OK\r\nDate: Mon, 01 Jan 2001 00:00:00 GMT\r\nContent-Length: 3\r\n\r\nabc",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, response, _, theirs *message) {
				if response.values("Content-Type") == nil {
					theirs.drop("Content-Type")
				}
			})
		},
	},
	{
		name: "304 with type and length", why: "RFC 9110 section 15.4.5 allows the fields of the 200 response; theirs removes them",
		request: plainGet, response: "HTTP/1.1 304 Not Modified\r\n" +
			"Date: Mon, 01 Jan 2001 00:00:00 GMT\r\nContent-Type: text/plain\r\nContent-Length: 7\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.client.each(func(m *message) { // over HTTP/2, theirs keeps them too
				if m.status() == 304 {
					m.drop("Content-Length")
					m.drop("Content-Type")
				}
			})
		},
	},
	{
		name: "empty response of unknown length", chance: true,
		why: "theirs sends a length if the end arrives together with the head; ours sends the head at once (RFC 9112 section " +
			"6.3)",
		request: plainGet, response: datedResponse + "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, response, ours, theirs *message) {
				if response.values("Content-Length") == nil && strings.Join(response.body, "") == "" {
					for _, m := range []*message{ours, theirs} {
						m.drop("Transfer-Encoding")
						m.drop("Content-Length") // ours, over HTTP/2
					}
				}
			})
		},
	},
	{
		name:    "leading zeros in Content-Length",
		why:     "ours removes them, as in requests; they are valid (RFC 9110 section 8.6), but some parsers read octal",
		request: plainGet, response: datedResponse + "Content-Length: 003\r\n\r\nabc",
		normalize: func(s *parsedTrial) {
			s.client.each(func(m *message) {
				if n, err := strconv.Atoi(m.get("Content-Length")); err == nil {
					m.set("Content-Length", strconv.Itoa(n))
				}
			})
		},
	},
	{
		name: "missing Date", why: "RFC 9110 section 6.6.1: both add the current time, which may differ by a second", chance: true,
		request: plainGet, response: "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.finals(func(_, response, ours, theirs *message) {
				if response.values("Date") != nil {
					return
				}
				for _, m := range []*message{ours, theirs} {
					if _, err := http.ParseTime(m.get("Date")); err == nil {
						m.set("Date", "now")
					}
				}
			})
		},
	},
	{
		name:    "order of fields",
		why:     "ours keeps the sender's order (RFC 9110 section 5.3 calls some orders good practice); theirs stores fields in a map",
		request: "GET /api HTTP/1.1\r\nHost: x\r\nX-B: 1\r\nX-A: 2\r\n\r\n", response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.all(func(m *message) {
				byName := func(a, b line) int { return strings.Compare(strings.ToLower(a.name), strings.ToLower(b.name)) }
				slices.SortStableFunc(m.fields, byName)
				slices.SortStableFunc(m.trailers, byName)
			})
		},
	},
}

// TestEachDifferenceExists checks that each example shows its difference and no other. Remove a difference
// that no longer exists from the list.
func TestEachDifferenceExists(t *testing.T) {
	o := newOracle(t, false)
	for i, d := range differences {
		t.Run(d.name, func(t *testing.T) {
			trial := o.play(t, []string{d.request}, []string{d.response})
			diff := trial.compare(slices.Delete(slices.Clone(differences), i, i+1))
			if diff == "" && !d.chance || d.chance && !trial.concerns(d) {
				t.Errorf("the difference no longer exists:\n%s", trial.raw())
			}
			if diff := trial.compare(differences); diff != "" {
				t.Errorf("the example shows another difference: %s\n%s", diff, trial.raw())
			}
		})
	}
}

// concerns reports whether d.normalize changes what the client received from both proxies.
func (s *trial) concerns(d difference) bool {
	before, err := s.parse()
	after, again := s.parse()
	if err != nil || again != nil {
		return false
	}
	d.normalize(after)
	changed := func(a, b []*message) bool {
		return !slices.EqualFunc(a, b, func(a, b *message) bool { return a.String() == b.String() })
	}
	return changed(before.client.ours, after.client.ours) && changed(before.client.theirs, after.client.theirs)
}
