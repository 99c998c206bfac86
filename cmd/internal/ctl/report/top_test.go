package report

import (
	"bytes"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/control/counts"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func sampleAt(at time.Duration, requests uint64, routes ...*fleetv1.RouteCounts) *operatorv1.NodeSample {
	return &operatorv1.NodeSample{Sample: &fleetv1.Sample{
		At: durationpb.New(at), Load: &fleetv1.Load{Requests: 3, Tunnels: 4}, Connections: 5, Bounds: []float64{0.001, 0.01},
		All: &fleetv1.Counts{Requests: requests, Buckets: []uint64{requests, 0, 0}}, Routes: routes,
		RouteCount: uint32(len(routes)),
	}}
}

func routeCounts(name string, requests uint64) *fleetv1.RouteCounts {
	return &fleetv1.RouteCounts{Route: name, Counts: &fleetv1.Counts{Requests: requests, Errors: requests / 2}}
}

func TestTopRatesBetweenTwoSamples(t *testing.T) {
	before := map[string]*operatorv1.NodeSample{
		"n1": sampleAt(10*time.Second, 100, routeCounts("/a", 50)),
		"n2": sampleAt(10*time.Second, 0, routeCounts("/a", 10)),
		"n3": sampleAt(time.Hour, 1000),
	}
	after := map[string]*operatorv1.NodeSample{
		"n1": sampleAt(12*time.Second, 300, routeCounts("/a", 150), routeCounts("/b", 300)),
		"n2": sampleAt(12*time.Second, 40, routeCounts("/a", 30)),
		"n3": sampleAt(time.Second, 7), // restarted
		"n4": {Failure: "node n4 disconnected before it responded"},
	}
	top := TopOf(before, after, 10)
	if top.Seconds != 2 || len(top.Nodes) != 4 {
		t.Fatalf("got %+v", top)
	}
	if n1 := top.Nodes[0]; n1.Requests != 100 || n1.InFlight != 3 || n1.WebSockets != 4 || n1.Connections != 5 ||
		n1.P50 != 0.5 || n1.Note != "" {
		t.Errorf("n1 is %+v", n1)
	}
	if n3 := top.Nodes[2]; n3.Requests != 0 || n3.Note == "" {
		t.Errorf("n3 is %+v", n3)
	}
	if n4 := top.Nodes[3]; n4.Note != "node n4 disconnected before it responded" {
		t.Errorf("n4 is %+v", n4)
	}
	want := []topRoute{{"/b", topRates{Requests: 150, Errors: 75}}, {"/a", topRates{Requests: 60, Errors: 30}}}
	if len(top.Routes) != 2 || top.Routes[0] != want[0] || top.Routes[1] != want[1] {
		t.Errorf("routes are %+v, want %+v", top.Routes, want)
	}
	if one := TopOf(before, after, 1).Routes; len(one) != 1 || one[0].Route != "/b" {
		t.Errorf("limited to %+v", one)
	}
}

// One node reports only its busiest backends; the other runs an older version and reports none.
func TestTopRatesOfBackends(t *testing.T) {
	sample := func(at time.Duration, all uint32, counts map[string]uint64) *operatorv1.NodeSample {
		s := sampleAt(at, 0)
		s.Sample.BackendCount = &all
		for address, n := range counts {
			s.Sample.Backends = append(s.Sample.Backends, &fleetv1.BackendCounts{Address: address,
				Counts: &fleetv1.Counts{Requests: n, Errors: n / 2}})
		}
		return s
	}
	before := map[string]*operatorv1.NodeSample{
		"n1": sample(time.Second, 2, map[string]uint64{"a:1": 10}), "n2": sample(time.Second, 1, map[string]uint64{"a:1": 10}),
	}
	after := map[string]*operatorv1.NodeSample{
		"n1": sample(3*time.Second, 2, map[string]uint64{"a:1": 30, "b:1": 1000}),
		"n2": sample(3*time.Second, 2, map[string]uint64{"a:1": 50, "b:1": 4}),
	}
	top := TopOf(before, after, 10).Backends
	want := []TopBackend{
		{Backend: "a:1", BackendRates: BackendRates{Requests: 30, Errors: 15}},
		{Backend: "b:1", BackendRates: BackendRates{Requests: 2, Errors: 1}},
	}
	if !reflect.DeepEqual(top, want) {
		t.Errorf("got %+v, want %+v", top, want)
	}
	backends := []Backend{{Address: "c:1", State: "healthy"}, {Address: "a:1", State: "unhealthy"}}
	if rows := WithRates(backends, top, before, after, 10); rows[0].Rates.Requests != 30 || *rows[1].Rates != (BackendRates{}) {
		t.Errorf("got %+v and %+v", rows[0].Rates, rows[1].Rates)
	}
	if rows := WithRates(backends, nil, nil, after, 10); rows[0].Rates != nil {
		t.Errorf("with the first samples, got %+v", rows[0].Rates)
	}
	before["old"], after["old"] = sampleAt(0, 0), sampleAt(time.Second, 0)
	if rows := WithRates(backends, top, before, after, 10); rows[0].Rates.Requests != 30 || rows[1].Rates != nil {
		t.Errorf("with an old node, got %+v and %+v", rows[0].Rates, rows[1].Rates)
	}
}

func TestQuantiles(t *testing.T) {
	bounds := []float64{0.001, 0.01, 0.1}
	for _, tt := range []struct {
		q       float64
		buckets []float64
		want    float64
	}{
		{0.5, []float64{0, 0, 0, 0}, 0},
		{0.5, nil, 0},
		{0.5, []float64{10, 0, 0, 0}, 0.0005},
		{0.99, []float64{50, 50, 0, 0}, 0.00982},
		{0.5, []float64{0, 0, 100, 0}, 0.055},
		{0.99, []float64{0, 0, 0, 5}, 0.1},
	} {
		if got := counts.Quantile(tt.q, tt.buckets, bounds); math.Abs(got-tt.want) > 1e-9 {
			t.Errorf("%v of %v: %v, want %v", tt.q, tt.buckets, got, tt.want)
		}
	}
}

func TestTopTable(t *testing.T) {
	var out strings.Builder
	f := output.Format("table")
	err := PrintTop(f, &out, Top{
		Nodes: []topNode{
			{Name: "n1", Connections: 2, topRates: topRates{Requests: 1234.4, Errors: 0.5, Sent: 2.5e6, P50: 0.42, P99: 2500}},
		},
		Routes:   []topRoute{{"/a", topRates{Requests: 3}}},
		Backends: []TopBackend{{Backend: "10.0.0.1:80", BackendRates: BackendRates{Requests: 4}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"n1    1234   0.5    0", "2.5MB", "0.4ms", "2.5s", "/a     3.0", "10.0.0.1:80  4.0"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not in:\n%s", want, out.String())
		}
	}
}

func TestTopNodeWithoutSample(t *testing.T) {
	looks := map[string]*operatorv1.NodeSample{"n1": {Failure: "unreachable by gossip"}}
	var out bytes.Buffer
	if err := PrintTop("table", &out, TopOf(looks, looks, 10)); err != nil {
		t.Fatal(err)
	}
	if _, row, _ := strings.Cut(out.String(), "\n"); strings.Contains(strings.TrimPrefix(row, "n1"), "0") ||
		!strings.Contains(row, "unreachable by gossip") {
		t.Errorf("printed\n%s", &out)
	}
}

func TestTopScreenFits(t *testing.T) {
	long := strings.Repeat("long-", 30)
	rates := topRates{Requests: 123456, Errors: 1234, Refused: 1234, Received: 999e6, Sent: 999e6, P50: 999, P99: 12000}
	top := Top{
		Nodes: []topNode{
			{Name: long + "n1", InFlight: 12345, Connections: 123456, WebSockets: 12345, topRates: rates},
			{Name: "n2", Note: long, noSample: true},
		},
		Routes: []topRoute{{long + "r1", rates}}, Backends: []TopBackend{{Backend: long + "b1"}},
	}
	var out strings.Builder
	if err := PrintTopScreen("table", &out, top, 80); err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(out.String(), "\n") {
		if n := len([]rune(line)); n > 80 {
			t.Errorf("got %d columns, want at most 80: %s", n, line)
		}
	}
	for _, want := range []string{"n1 ", "r1 ", "b1 ", "123456", "n2: long-"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("got\n%swant %q", &out, want)
		}
	}
}
