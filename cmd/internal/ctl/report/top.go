package report

import (
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
)

// Top is the JSON output of top. Rates are per second.
type Top struct {
	Seconds  float64      `json:"seconds"`
	Nodes    []topNode    `json:"nodes"`
	Routes   []topRoute   `json:"routes"`
	Backends []TopBackend `json:"backends"`
}

// topRates are per-second averages between two samples. P50, P95 and P99 are estimated from a histogram,
// and are 0 without requests.
type topRates struct {
	Requests float64 `json:"requests"`
	Errors   float64 `json:"errors"`
	Refused  float64 `json:"refused"`
	Received float64 `json:"received"`
	Sent     float64 `json:"sent"`
	P50      float64 `json:"p50_ms"`
	P95      float64 `json:"p95_ms"`
	P99      float64 `json:"p99_ms"`

	CacheHits   float64 `json:"cache_hits"`
	CacheMisses float64 `json:"cache_misses"`
}

type topNode struct {
	Name        string `json:"name"`
	InFlight    uint64 `json:"in_flight"`
	Connections uint64 `json:"connections"`
	WebSockets  uint64 `json:"websockets"`
	topRates
	// Note explains why a node has no rates.
	Note string `json:"note"`

	noSample bool // distinguishes a missing sample from an idle node
}

type topRoute struct {
	Route string `json:"route"`
	topRates
}

// TopBackend holds the rates of attempts to a backend. An attempt without a complete response counts as an
// error.
type TopBackend struct {
	Backend string `json:"backend"`
	BackendRates
	Endpoints []TopEndpoint `json:"endpoints,omitempty"`
}

// TopEndpoint holds the rates of one endpoint of a host name, SRV name or service.
type TopEndpoint struct {
	Endpoint string `json:"endpoint"`
	BackendRates
}

type BackendRates struct {
	Requests float64 `json:"requests"`
	Errors   float64 `json:"errors"`
	Refused  float64 `json:"refused"`
	P50      float64 `json:"p50_ms"`
	P95      float64 `json:"p95_ms"`
	P99      float64 `json:"p99_ms"`
}

// SampledRoutes is the maximum number of routes, and of backends, in each node's traffic sample. It is large
// enough that routes and backends with traffic are rarely omitted.
const SampledRoutes = 500

func PrintTop(f output.Format, out io.Writer, t Top) error {
	return f.Show(out, output.View{
		Value: t,
		Names: output.NamesOf(t.Nodes, func(n topNode) string { return n.Name }),
		Table: func(out io.Writer) error { return topTable(out, t) },
	})
}

// PrintTopScreen is like PrintTop but fits the tables in width columns, except with -o wide.
func PrintTopScreen(f output.Format, out io.Writer, t Top, width int) error {
	if f != "table" {
		return PrintTop(f, out, t)
	}
	var rows [][]string
	var notes []string
	head := slices.Concat([]string{"NODE"}, rateHead, []string{"ACTIVE", "CONNS", "WS"})
	for _, n := range t.Nodes {
		rows = append(rows, n.row()[:len(head)])
		if n.Note != "" {
			notes = append(notes, terminal.Shorten(output.Printable(n.Name+": "+n.Note), width))
		}
	}
	table := func(out io.Writer, head []string, rows [][]string) error {
		return output.FittedTable(out, width, head, rows)
	}
	if err := table(out, head, rows); err != nil {
		return err
	}
	for _, note := range notes {
		fmt.Fprintln(out, note)
	}
	return trafficTables(out, t, table)
}

var rateHead = []string{"REQ/S", "5XX/S", "4XX/S", "IN/S", "OUT/S", "P50", "P99"}

func (n topNode) row() []string {
	if n.noSample {
		return append([]string{n.Name}, append(make([]string, 10), n.Note)...)
	}
	return append([]string{n.Name}, append(n.cells(), strconv.FormatUint(n.InFlight, 10),
		strconv.FormatUint(n.Connections, 10), strconv.FormatUint(n.WebSockets, 10), n.Note)...)
}

// tableFunc is [output.Table] or a variant of it.
type tableFunc func(out io.Writer, head []string, rows [][]string) error

func topTable(out io.Writer, t Top) error {
	var rows [][]string
	for _, n := range t.Nodes {
		rows = append(rows, n.row())
	}
	head := slices.Concat([]string{"NODE"}, rateHead, []string{"IN FLIGHT", "CONNS", "WEBSOCKETS", "NOTE"})
	if err := output.Table(out, head, rows); err != nil {
		return err
	}
	return trafficTables(out, t, output.Table)
}

// trafficTables prints the tables of routes and backends.
func trafficTables(out io.Writer, t Top, table tableFunc) error {
	var rows [][]string
	cached := slices.ContainsFunc(t.Routes, func(r topRoute) bool { return r.CacheHits+r.CacheMisses > 0 })
	head := append([]string{"ROUTE"}, rateHead...)
	if cached {
		head = append(head, "HITS/S", "MISSES/S")
	}
	for _, r := range t.Routes {
		row := append([]string{r.Route}, r.cells()...)
		if cached {
			row = append(row, number(r.CacheHits), number(r.CacheMisses))
		}
		rows = append(rows, row)
	}
	if err := printSection(out, table, head, rows); err != nil {
		return err
	}
	rows = nil
	add := func(name string, r BackendRates) {
		rows = append(rows, []string{
			name, number(r.Requests), number(r.Errors), number(r.Refused), milliseconds(r.P50), milliseconds(r.P99),
		})
	}
	for _, b := range t.Backends {
		add(b.Backend, b.BackendRates)
		for _, e := range b.Endpoints {
			add("  "+e.Endpoint, e.BackendRates)
		}
	}
	return printSection(out, table, []string{"BACKEND", "REQ/S", "5XX/S", "4XX/S", "P50", "P99"}, rows)
}

// printSection prints a table after an empty line, unless it has no rows.
func printSection(out io.Writer, table tableFunc, head []string, rows [][]string) error {
	if len(rows) == 0 {
		return nil
	}
	if _, err := fmt.Fprintln(out); err != nil {
		return err
	}
	return table(out, head, rows)
}

func (r topRates) cells() []string {
	return []string{
		number(r.Requests), number(r.Errors), number(r.Refused), size(r.Received), size(r.Sent), milliseconds(r.P50),
		milliseconds(r.P99),
	}
}

func number(n float64) string {
	if n == 0 || n >= 10 {
		return strconv.FormatFloat(n, 'f', 0, 64)
	}
	return strconv.FormatFloat(n, 'f', 1, 64)
}

func size(bytes float64) string {
	units := []string{"B", "KB", "MB", "GB", "TB"}
	i := 0
	for bytes >= 1000 && i < len(units)-1 {
		bytes /= 1000
		i++
	}
	return number(bytes) + units[i]
}

// milliseconds formats a latency, or returns "" if there were no requests.
func milliseconds(ms float64) string {
	switch {
	case ms == 0:
		return ""
	case ms >= 1000:
		return number(ms/1000) + "s"
	}
	return number(ms) + "ms"
}
