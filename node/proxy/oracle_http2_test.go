package proxy_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

// TestOracleWithHTTP2Clients sends generated requests over HTTP/2 to both proxies. Both forward them as HTTP/1.
func TestOracleWithHTTP2Clients(t *testing.T) {
	n := uint64(1000)
	if testing.Short() {
		n = 100
	}
	o, transport := newOracle(t, false), newPlainHTTP2(t)
	var played atomic.Uint64
	eachSeed(t, n, func(seed uint64) {
		g := &generator{Rand: rand.New(rand.NewPCG(8, seed)), backend: o.backend.address()}
		requests, responses := g.exchanges()
		request, ok := overHTTP2Text(requests[0])
		if !ok {
			return
		}
		played.Add(1)
		trial := o.playHTTP2(transport, request, responses[0])
		if diff := trial.compare(slices.Concat(differencesOfHTTP2, differences)); diff != "" {
			t.Errorf("seed %d: %s\n%s", seed, diff, trial.raw())
		}
	})
	if !t.Failed() && played.Load() < n/2 {
		t.Errorf("only %d of %d requests can be sent over HTTP/2", played.Load(), n)
	}
}

// differencesOfHTTP2 are the additional differences for HTTP/2 clients.
var differencesOfHTTP2 = []difference{
	{
		name: "framing of a body of unknown length", chance: true,
		why: "theirs sends chunks, or no body if it is empty; ours sends the length if a short body has already arrived, " +
			"and chunks otherwise. Without a body, theirs drops the trailers",
		request:  "OPTIONS /api HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
		response: datedResponse + "Content-Length: 0\r\n\r\n",
		normalize: func(s *parsedTrial) {
			s.backend.each(func(m *message) {
				whole := strings.Join(m.body, "")
				m.drop("Transfer-Encoding")
				m.drop("Content-Length")
				m.body = []string{whole}
				if whole == "" {
					m.drop("Trailer")
					m.body, m.trailers = nil, nil
				}
			})
		},
	},
}

func TestEachHTTP2DifferenceExists(t *testing.T) {
	o, transport := newOracle(t, false), newPlainHTTP2(t)
	for i, d := range differencesOfHTTP2 {
		t.Run(d.name, func(t *testing.T) {
			request, ok := overHTTP2Text(d.request)
			if !ok {
				t.Fatal("the example cannot be sent over HTTP/2")
			}
			trial := o.playHTTP2(transport, request, d.response)
			others := slices.Delete(slices.Clone(differencesOfHTTP2), i, i+1)
			if diff := trial.compare(slices.Concat(others, differences)); diff == "" && !d.chance {
				t.Errorf("the difference no longer exists:\n%s", trial.raw())
			}
			if diff := trial.compare(slices.Concat(differencesOfHTTP2, differences)); diff != "" {
				t.Errorf("the example shows another difference: %s\n%s", diff, trial.raw())
			}
		})
	}
}

// newPlainHTTP2 returns a transport for HTTP/2 without TLS, with prior knowledge.
func newPlainHTTP2(t *testing.T) *http.Transport {
	transport := &http.Transport{DisableCompression: true, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	return transport
}

// overHTTP2Text removes the headers that HTTP/2 forbids from a request. It returns false if the request is
// unusable.
func overHTTP2Text(raw string) (string, bool) {
	m, err := parseMessages(raw)
	if err != nil || m[0].values("Expect") != nil { // interim responses have their own tests
		return "", false
	}
	// HTTP/2 always has an authority; both proxies reject the trailer
	if m[0].get("Host") == "" || headerOf(m[0].trailers)["Authorization"] != nil {
		return "", false
	}
	words := strings.Split(m[0].first, " ")
	if !strings.HasPrefix(words[1], "/") || strings.HasPrefix(words[1], "//") {
		return "", false
	}
	head, body, _ := strings.Cut(raw, "\r\n\r\n")
	kept := []string{words[0] + " " + words[1] + " HTTP/1.1"}
	for _, l := range Lines(head)[1:] {
		name, _, _ := strings.Cut(l, ":")
		if !slices.Contains([]string{
			"connection", "te", "upgrade", "http2-settings", "proxy-connection", "keep-alive",
		}, strings.ToLower(name)) {
			kept = append(kept, l)
		}
	}
	return strings.Join(kept, "\r\n") + "\r\n\r\n" + body, true
}

func (o *oracle) playHTTP2(transport *http.Transport, request, response string) *trial {
	name := strconv.FormatUint(o.number.Add(1), 10)
	first, rest, _ := strings.Cut(request, "\r\n")
	request = fmt.Sprintf("%s\r\n%s: %s 0\r\n%s", first, actName, name, rest)
	out := &trial{requests: []string{request}, responses: []string{response}}
	out.ours = o.backend.show(name, out.responses, func() transcript { return speakHTTP2(transport, o.engine.Address, request) })
	out.theirs = o.backend.show(name, out.responses, func() transcript { return speakHTTP2(transport, o.reference.address, request) })
	return out
}

// speakHTTP2 sends the HTTP/1 request in text over HTTP/2 and records the responses.
func speakHTTP2(transport *http.Transport, address, text string) (out transcript) {
	all, err := parseMessages(text)
	if err != nil {
		return transcript{problem: err}
	}
	m := all[0]
	words := strings.Split(m.first, " ")
	path, query, asked := strings.Cut(words[1], "?")
	r := &http.Request{
		Method: words[0], Host: m.get("Host"), Header: make(http.Header), Trailer: headerOf(m.trailers),
		URL: &url.URL{Scheme: "http", Host: address, Opaque: path, RawQuery: query, ForceQuery: asked},
	}
	for name, values := range headerOf(m.fields) {
		switch name {
		case "Host", "Content-Length", "Transfer-Encoding", "Trailer":
		default:
			r.Header[name] = values
		}
	}
	if r.Header["User-Agent"] == nil {
		r.Header["User-Agent"] = []string{""} // otherwise the transport adds its own
	}
	if m.how != boundNot {
		r.Body, r.ContentLength = io.NopCloser(strings.NewReader(strings.Join(m.body, ""))), -1
		if m.how == boundLength {
			r.ContentLength, r.Trailer = int64(len(strings.Join(m.body, ""))), nil
		}
	}
	trace := &httptrace.ClientTrace{Got1xxResponse: func(code int, h textproto.MIMEHeader) error {
		out.messages = append(out.messages, messageOf(code, http.Header(h), "", nil))
		return nil
	}}
	res, err := transport.RoundTrip(r.WithContext(httptrace.WithClientTrace(context.Background(), trace)))
	if err != nil {
		return transcript{problem: err}
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if res.StatusCode != http.StatusNotModified { // this client expects a body of the declared length
		out.problem = err
	}
	out.messages = append(out.messages, messageOf(res.StatusCode, res.Header, string(body), res.Trailer))
	for _, m := range out.messages {
		out.client += m.String()
	}
	return out
}

func headerOf(all []line) http.Header {
	h := make(http.Header)
	for _, l := range all {
		h.Add(l.name, l.value)
	}
	return h
}

// messageOf converts a response received over HTTP/2 to an HTTP/1 message.
func messageOf(status int, h http.Header, body string, trailer http.Header) *message {
	m := &message{first: fmt.Sprintf("HTTP/1.1 %d ", status), body: []string{body}}
	section := func(h http.Header) (out []line) {
		for name, values := range h {
			for _, value := range values {
				out = append(out, line{name, value})
			}
		}
		return out
	}
	m.fields, m.trailers = section(h), section(trailer)
	return m
}
