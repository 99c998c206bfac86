// Package httpapitest lets tests script a discovery source's HTTP server, using a fake clock.
package httpapitest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/discovery"
	"github.com/pyserve/pyserve/control/discovery/httpapi"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Script passes a source's requests and updates to the test, one at a time.
type Script struct {
	t         *testing.T
	requests  chan *http.Request
	responses chan *http.Response
	updates   chan string
}

// Start watches b until the test ends. api is the source's client.
func Start(t *testing.T, source discovery.EndpointSource, api *httpapi.Client, b *resourcev1.Backend) *Script {
	s := &Script{t, make(chan *http.Request), make(chan *http.Response), make(chan string, 100)}
	api.Transport = s
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		source.Watch(ctx, b, func(endpoints []model.Endpoint, err error) { s.updates <- Format(endpoints, err) })
	}()
	t.Cleanup(func() { cancel(); <-done })
	return s
}

// Format returns an update as text, such as "10.0.0.1:80*3 10.0.0.2:80(terminating)".
func Format(endpoints []model.Endpoint, err error) string {
	if err != nil {
		return "error: " + err.Error()
	}
	var words []string
	for _, e := range endpoints {
		word := e.Address
		if e.Weight > 1 {
			word += fmt.Sprint("*", e.Weight)
		}
		if e.State == model.EndpointTerminating {
			word += "(terminating)"
		}
		if e.IsPending() {
			word += "(pending)"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// RoundTrip implements http.RoundTripper.
func (s *Script) RoundTrip(r *http.Request) (*http.Response, error) {
	select {
	case s.requests <- r:
	case <-r.Context().Done():
	}
	select {
	case response := <-s.responses:
		return response, nil
	case <-r.Context().Done():
		return nil, context.Cause(r.Context())
	}
}

// Expect returns the next request. Its URL must contain each of texts; a leading "!" negates the match.
func (s *Script) Expect(texts ...string) *http.Request {
	s.t.Helper()
	select {
	case r := <-s.requests:
		for _, text := range texts {
			if text, negated := strings.CutPrefix(text, "!"); strings.Contains(r.URL.String(), text) == negated {
				s.t.Fatalf("request for %s, want %q", r.URL, texts)
			}
		}
		return r
	case <-time.After(time.Minute):
		s.t.Fatalf("no request, want %q", texts)
		return nil
	}
}

// Respond responds to the last request. headers holds name-value pairs.
func (s *Script) Respond(status int, body string, headers ...string) {
	response := &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}
	for i := 0; i < len(headers); i += 2 {
		response.Header.Set(headers[i], headers[i+1])
	}
	s.responses <- response
}

// WantUpdate checks the next update, as formatted by [Format].
func (s *Script) WantUpdate(want string) {
	s.t.Helper()
	select {
	case got := <-s.updates:
		if got != want {
			s.t.Fatalf("update = %q, want %q", got, want)
		}
	case <-time.After(10 * time.Minute):
		s.t.Fatalf("no update, want %q", want)
	}
}
