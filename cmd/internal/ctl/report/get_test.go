package report

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// controlsOnly implements only ListControls.
type controlsOnly struct {
	operatorv1.OperatorClient
	controls []*operatorv1.ControlSummary
}

func (c controlsOnly) ListControls(
	context.Context, *operatorv1.ListControlsRequest, ...grpc.CallOption,
) (*operatorv1.ListControlsResponse, error) {
	return &operatorv1.ListControlsResponse{Controls: c.controls}, nil
}

// A node cannot tell whether the control nodes that it is not connected to are reachable.
func TestUnprobedControlsAreNotUnreachable(t *testing.T) {
	for _, tt := range []struct {
		control *operatorv1.ControlSummary
		want    string
	}{
		{&operatorv1.ControlSummary{Address: "10.0.0.1:7400"}, "- 10.0.0.1:7400 - - - -"},
		{&operatorv1.ControlSummary{Address: "10.0.0.1:7400", Reachable: true}, "- 10.0.0.1:7400 - yes - -"},
		{&operatorv1.ControlSummary{Name: "c1", Address: "10.0.0.1:7400", Role: "follower"}, "c1 10.0.0.1:7400 follower no 0 -"},
	} {
		v, err := GetControls(t.Context(), "",
			&client.Conn{OperatorClient: controlsOnly{controls: []*operatorv1.ControlSummary{tt.control}}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		if err := v.Table(&out); err != nil {
			t.Fatal(err)
		}
		if row := strings.Join(strings.Fields(strings.Split(out.String(), "\n")[1]), " "); row != tt.want {
			t.Errorf("the row is %q, want %q", row, tt.want)
		}
	}
}

func TestBackendReasonColumn(t *testing.T) {
	for want, b := range map[string]Backend{
		"": {},
		"connection refused; still used: too few backends are healthy": {Reason: "connection refused", FailOpen: true},
		"nodes differ (-o json)": {Nodes: map[string]string{"n1": "unhealthy"}},
	} {
		if got := b.reasonColumn(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
