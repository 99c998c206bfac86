package admin

import (
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// acceptOfPrometheus is the Accept header of Prometheus 2.53.
const acceptOfPrometheus = "application/openmetrics-text;version=1.0.0;q=0.5," +
	"application/openmetrics-text;version=0.0.1;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"

// Prometheus prefers OpenMetrics, so enabling tracing must not change the series.
func TestOpenMetricsSeriesMatchTextFormat(t *testing.T) {
	registry, tracing := NewRegistry(), false
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "seconds",
		Buckets: []float64{0.5, 1, 10, 1e7}}, []string{"route"})
	for _, route := range []string{"/a", "1.0", `,le="1.0`} {
		seconds.WithLabelValues(route).(prometheus.ExemplarObserver).ObserveWithExemplar(0.7, prometheus.Labels{"trace_id": "4b"})
	}
	version := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "info"}, []string{"title"})
	version.WithLabelValues("2.0").Set(1)
	registry.MustRegister(seconds, version)
	handler := MetricsHandler(registry, func() bool { return tracing })
	scrape := func() (series []string, text string) {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/metrics", nil)
		r.Header.Set("Accept", acceptOfPrometheus)
		handler.ServeHTTP(w, r)
		text = w.Body.String()
		return regexp.MustCompile(`(?m)^[a-z_]+(\{.*?[^\\]"\})? `).FindAllString(text, -1), text
	}
	before, text := scrape()
	if strings.Contains(text, "# EOF") {
		t.Error("OpenMetrics is served without need")
	}
	tracing = true
	after, text := scrape()
	if !slices.Equal(before, after) || len(after) < 30 {
		t.Errorf("the series are\n%s\nbefore:\n%s", strings.Join(after, "\n"), strings.Join(before, "\n"))
	}
	if want := `seconds_bucket{route="/a",le="1"} 1 # {trace_id="4b"} 0.7`; !strings.Contains(text, want) ||
		!strings.HasSuffix(text, "# EOF\n") {
		t.Errorf("%s is missing in\n%s", want, text)
	}
}
