package report

import (
	"bytes"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/outputtest"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func sampleExplain() explainOutput {
	return explainOf(&operatorv1.ExplainResponse{
		Route: "/api", Reason: "because", Node: "n1", Revision: 3, Part: 2, Policies: []string{"retries: attempts 2",
			"sticky: cookie \"a\""},
		Forward: &operatorv1.ExplainedForward{Method: "GET", Path: "/users?x=1", Host: "api.internal:8000"},
		Backends: []*operatorv1.ExplainedBackend{
			{Address: "10.0.0.1:8000", State: "healthy"}, {
				Address: "10.0.0.2:8000", State: "unhealthy", Reason: "connection\x1b refused",
			},
		},
	})
}

func TestExplainTable(t *testing.T) {
	var out bytes.Buffer
	if err := printExplain("table", &out, sampleExplain()); err != nil {
		t.Fatal(err)
	}
	want := "route     /api\nreason    because\nforward   GET /users?x=1, Host: api.internal:8000\n" +
		"backends  10.0.0.1:8000 healthy\n          10.0.0.2:8000 unhealthy: connection\\x1b refused\npolicies  " +
		"retries: attempts 2\n          sticky: cookie \"a\"\nnode      n1, revision 3\n"
	if out.String() != want {
		t.Errorf("printed\n%s\nwant\n%s", out.String(), want)
	}
	out.Reset()
	if err := printExplain("table", &out, explainOutput{Reason: "no route", Node: "n1"}); err != nil ||
		out.String() != "reason    no route\nnode      n1, revision 0\n" {
		t.Errorf("without a route: %q, %v", out.String(), err)
	}
}

// Scripts parse these keys.
func TestExplainJSON(t *testing.T) {
	var out bytes.Buffer
	f := output.Format("json")
	if err := printExplain(f, &out, sampleExplain()); err != nil {
		t.Fatal(err)
	}
	if keys := outputtest.KeysOf(t, out.Bytes()); !slices.Equal(keys, []string{"route", "forward", "method",
		"path", "host", "headers", "backends", "reason", "status", "node", "revision", "policies", "part", "listener"}) {
		t.Errorf("the keys are %v", keys)
	}
	out.Reset()
	if err := printExplain(f, &out, explainOf(&operatorv1.ExplainResponse{})); err != nil ||
		!bytes.Contains(out.Bytes(), []byte(`"forward": null`)) || !bytes.Contains(out.Bytes(), []byte(`"backends": []`)) {
		t.Errorf("for an empty input: %s, %v", out.String(), err)
	}
}
