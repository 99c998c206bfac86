package meter

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

func TestExemplarsAreOnlyInOpenMetrics(t *testing.T) {
	registry, s := prometheus.NewRegistry(), newSet(t, Options{})
	if err := s.Register(registry); err != nil {
		t.Fatal(err)
	}
	r, now := s.Route("/a"), time.Unix(1_800_000_000, 0)
	r.Ended(0, 200, 2*time.Millisecond, 0, 0)
	r.Ended(0, 200, 2*time.Minute, 0, 0)
	before := scrape(t, registry)
	r.Traced(0, 2*time.Millisecond, now, []byte("one"))
	r.Traced(0, 2*time.Millisecond, now.Add(exemplarAge/2), []byte("too-soon"))
	r.Traced(0, 2*time.Minute, now, []byte("longest"))
	if after := scrape(t, registry); after != before {
		t.Errorf("the text format has changed:\n%s\nbefore:\n%s", after, before)
	}
	w, request := httptest.NewRecorder(), httptest.NewRequest("GET", "/metrics", nil)
	request.Header.Set("Accept", "application/openmetrics-text; version=1.0.0")
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{EnableOpenMetrics: true}).ServeHTTP(w, request)
	for _, want := range []string{
		`pyserve_request_seconds_bucket{route="/a",le="0.0025"} 1 # {trace_id="one"} 0.002 1.8e+09`,
		`pyserve_request_seconds_bucket{route="/a",le="+Inf"} 2 # {trace_id="longest"} 120.0 1.8e+09`,
	} {
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s is missing in\n%s", want, w.Body)
		}
	}
}
