package report

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/outputtest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func canonicalJSON(t *testing.T, v any) string {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func sampleStatus() Status {
	since := timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	return StatusOf(&operatorv1.GetStatusResponse{
		Revision: 3, Digest: strings.Repeat("ab", 32), Converged: true,
		Nodes: []*operatorv1.NodeStatus{{
			Name: "n1", State: "ready", Revision: 3, Digest: strings.Repeat("ab", 32), Listen: "127.0.0.1:8081",
			Gossip: "alive", Since: since, Version: "v1",
		}},
	})
}

func TestListenColumn(t *testing.T) {
	for host, want := range map[string]string{"10.0.0.2": " 10.0.0.2:443", "127.0.0.1": " 0.0.0.0:443", "::1": " 0.0.0.0:443"} {
		nodes := []*operatorv1.NodeStatus{{Name: "n1", State: "ready", Listen: "0.0.0.0:443", Host: host}}
		var out bytes.Buffer
		err := PrintStatus("table", &out, StatusOf(&operatorv1.GetStatusResponse{Nodes: nodes}))
		if err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("host %s: got %q, %v; want %q", host, out.String(), err, want)
		}
	}
}

func TestStatusOfUnregisteredNode(t *testing.T) {
	status := StatusOf(&operatorv1.GetStatusResponse{Revision: 3, Nodes: []*operatorv1.NodeStatus{
		{Name: "n1", State: "disconnected", Gossip: "dead", Note: "not connected since this control started"},
		{Name: "n2", State: "left", Gossip: "left"},
	}})
	var out bytes.Buffer
	if err := PrintStatus("table", &out, status); err != nil {
		t.Fatal(err)
	}
	for _, row := range []string{
		"n1    disconnected  -         -       dead    -    not connected since this control started\n",
		"n2    left          -         -       left    -\n",
	} {
		if !strings.Contains(out.String(), row) {
			t.Errorf("no row %qin\n%s", row, out.String())
		}
	}
	if status.Nodes[0].Since != "" {
		t.Errorf("JSON has since %s, want none", status.Nodes[0].Since)
	}
}

func TestStatusShowsControlNodeNotes(t *testing.T) {
	status := StatusOf(&operatorv1.GetStatusResponse{
		Revision: 3, Digest: strings.Repeat("ab", 32), Notes: []string{"control c1: its disk is full"},
	})
	var out bytes.Buffer
	if err := PrintStatus("table", &out, status); err != nil ||
		!strings.HasPrefix(out.String(), "control c1: its disk is full\n") {
		t.Errorf("%v, printed\n%s", err, out.String())
	}
	out.Reset()
	if err := PrintStatus("json", &out, status); err != nil || !strings.Contains(out.String(), `"notes"`) {
		t.Errorf("%v, printed\n%s", err, out.String())
	}
}

// Scripts parse these keys.
func TestStatusJSONAndYAML(t *testing.T) {
	var out bytes.Buffer
	f := output.Format("json")
	if err := PrintStatus(f, &out, sampleStatus()); err != nil {
		t.Fatal(err)
	}
	if keys := outputtest.KeysOf(t, out.Bytes()); !slices.Equal(keys, []string{"revision", "digest",
		"converged", "nodes", "name", "state", "revision", "digest", "listen", "gossip", "note", "since",
		"version", "listeners", "address", "host", "gossip_address", "cluster", "problems", "notices",
		"incidents"}) {
		t.Errorf("the keys are %v", keys)
	}
	var asJSON, asYAML any
	if err := json.Unmarshal(out.Bytes(), &asJSON); err != nil {
		t.Fatal(err)
	}
	out.Reset()
	f = "yaml"
	if err := PrintStatus(f, &out, sampleStatus()); err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(out.Bytes(), &asYAML); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(out.String(), "revision: 3\ndigest: abab") || strings.ContainsAny(out.String(), "{") {
		t.Errorf("the YAML is\n%s", out.String())
	}
	if a, b := canonicalJSON(t, asJSON), canonicalJSON(t, asYAML); a != b {
		t.Errorf("YAML says %s, JSON %s", b, a)
	}
	out.Reset()
	if err := PrintStatus(f, &out, StatusOf(&operatorv1.GetStatusResponse{})); err != nil ||
		!strings.Contains(out.String(), "nodes: []") {
		t.Errorf("for an empty input: %q, %v", out.String(), err)
	}
}

func TestStatusTable(t *testing.T) {
	status := sampleStatus()
	status.Nodes[0].since = time.Time{}
	status.Nodes = append(status.Nodes, nodeStatus{Name: "n2", State: "rejected", Note: "server.port: in use\n\x1b[31mred"})
	for format, want := range map[string]string{
		"table": "NAME  STATE     REVISION  LISTEN          GOSSIP  AGE  NOTE\nn1    ready     3         " +
			"127.0.0.1:8081  alive   -\nn2    rejected  0         -               -       -    server.port: in use " +
			"\\x1b[31mred\n\nrevision 3 (abababababab): converged, served by every node\n",
		"wide": "NAME  STATE     REVISION  DIGEST        LISTEN          GOSSIP  AGE  VERSION  NOTE\nn1    ready  " +
			"   3         abababababab  127.0.0.1:8081  alive   -    v1\nn2    rejected  0         -             - " +
			"              -       -    -        server.port: in use \\x1b[31mred\n\nrevision 3 (abababababab): " +
			"converged, served by every node\n",
		"name": "n1\nn2\n",
	} {
		var out bytes.Buffer
		if err := PrintStatus(output.Format(format), &out, status); err != nil {
			t.Fatal(err)
		}
		if out.String() != want {
			t.Errorf("%s:\n%s\nwant\n%s", format, out.String(), want)
		}
	}
}

func TestStatusSummary(t *testing.T) {
	for _, tt := range []struct {
		status Status
		want   string
	}{
		{Status{}, "no config has been applied yet: run pyservectl apply FILE"},
		{Status{Revision: 2, Digest: "abc"}, "revision 2 (abc): no node is available"},
		{Status{Revision: 2, Digest: "abc", Nodes: []nodeStatus{{State: "left"}}},
			"revision 2 (abc): no node is available"},
		{Status{Revision: 2, Digest: "abc", Nodes: []nodeStatus{{}}},
			"revision 2 (abc): not converged, not served by every node"},
		{Status{Revision: 2, Digest: "abc", Nodes: []nodeStatus{{}}, Converged: true},
			"revision 2 (abc): converged, served by every node"},
	} {
		if got := statusSummary(tt.status, false); got != tt.want {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
	if got := statusSummary(Status{Revision: 1, Converged: true}, true); !strings.Contains(got, output.Green) {
		t.Errorf("no colour in %q", got)
	}
}

func TestStatusHasEveryFieldOfANode(t *testing.T) {
	data, err := json.Marshal(StatusOf(&operatorv1.GetStatusResponse{Nodes: []*operatorv1.NodeStatus{{}}}).Nodes[0])
	if err != nil {
		t.Fatal(err)
	}
	fields := (&operatorv1.NodeStatus{}).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if name := string(fields.Get(i).Name()); !strings.Contains(string(data), `"`+name+`":`) {
			t.Errorf("the output lacks %q: add it to nodeOutput, statusOf and, for people, nodeColumns", name)
		}
	}
}
