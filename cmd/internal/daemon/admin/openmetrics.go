package admin

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
)

// MetricsHandler serves registry in the Prometheus text format. If openMetrics is non-nil and returns true,
// clients can negotiate OpenMetrics, the only format with exemplars.
func MetricsHandler(registry *prometheus.Registry, openMetrics func() bool) http.Handler {
	text := promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		format := expfmt.NegotiateAccept(r.Header, expfmt.DefaultOpenMetricsAcceptedFormats()...)
		if openMetrics == nil || !openMetrics() || format.FormatType() != expfmt.TypeOpenMetrics {
			text.ServeHTTP(w, r)
			return
		}
		families, err := registry.Gather()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", string(format))
		out := io.Writer(w)
		if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			w.Header().Set("Content-Encoding", "gzip")
			compressed := gzip.NewWriter(w)
			defer compressed.Close()
			out = compressed
		}
		// Ignore the error: the output then lacks the EOF marker, so Prometheus reports a failed scrape.
		_ = writeOpenMetrics(out, families, format)
	})
}

func writeOpenMetrics(out io.Writer, families []*dto.MetricFamily, format expfmt.Format) error {
	var lines bytes.Buffer
	encoder := expfmt.NewEncoder(&lines, format)
	for _, family := range families {
		if err := encoder.Encode(family); err != nil {
			return err
		}
		if err := writeWithTextBounds(out, lines.Bytes()); err != nil {
			return err
		}
		lines.Reset()
	}
	_, err := expfmt.FinalizeOpenMetrics(out)
	return err
}

// writeWithTextBounds writes OpenMetrics lines with le and quantile values as in the text format (1, not
// 1.0). Prometheus 2 stores them verbatim, so enabling tracing would otherwise change series labels.
func writeWithTextBounds(out io.Writer, lines []byte) error {
	for {
		before, after, found := bytes.Cut(lines, []byte(`.0"}`))
		if _, err := out.Write(before); err != nil || !found {
			return err
		}
		end := `.0"}`
		label := before[:bytes.LastIndexByte(before, '"')+1]
		for _, name := range []string{`{le="`, `,le="`, `{quantile="`, `,quantile="`} {
			if bytes.HasSuffix(label, []byte(name)) {
				end = `"}`
			}
		}
		if _, err := io.WriteString(out, end); err != nil {
			return err
		}
		lines = after
	}
}
