package control

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestListFailuresHasTheNewestOfAllNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		fails := func(at ...int64) func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return func(command *fleetv1.NodeCommand) *fleetv1.NodeResult {
				record := &fleetv1.FailureRecord{Refused: []*fleetv1.FailedRequest{{RequestId: "refused"}}}
				for _, second := range at[:min(len(at), int(command.GetLatestFailures()))] {
					record.Failed = append(record.Failed, &fleetv1.FailedRequest{
						RequestId: fmt.Sprint(second), Begun: timestamppb.New(time.Unix(second, 0)),
					})
				}
				return &fleetv1.NodeResult{Failure: record}
			}
		}
		older := func(*fleetv1.NodeCommand) *fleetv1.NodeResult { return &fleetv1.NodeResult{Reason: "not a request"} }
		join(t, c, &fleettest.Node{Name: "n1", HandleCommand: fails(9, 6, 5)},
			&fleettest.Node{Name: "n2", HandleCommand: fails(8, 7, 1)}, &fleettest.Node{Name: "n3", HandleCommand: older})
		names := func(all []*operatorv1.ListedFailure) string {
			var out []string
			for _, f := range all {
				out = append(out, f.GetNode()+" "+f.GetRequest().GetRequestId())
			}
			return strings.Join(out, ", ")
		}
		m := c.Commands.ListFailures(t.Context(), &operatorv1.ListFailuresRequest{Limit: 4}, "")
		if got, want := names(m.GetFailed()), "n1 9, n2 8, n2 7, n1 6"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if got := names(m.GetRefused()); got != "n1 refused, n2 refused" && got != "n2 refused, n1 refused" {
			t.Errorf("refused: %s", got)
		}
	})
}
