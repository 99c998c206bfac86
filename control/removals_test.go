package control

import (
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestNarrowedRouteCountsAsRemoved(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		config := func(path string) Document {
			text := "server: {rollout: {max_removed_percent: 0}, reverse_proxy: [{name: api, respond: {}, path: " + path + "}]}"
			return Document{Data: []byte(text)}
		}
		c := start(t, optionsFor(t.TempDir()))
		mustApply(t, c, config("/api/v1"))
		mustApply(t, c, config("/api"))
		result, _ := applyConfig(t, c, config("/apl"), nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, 2, "this removes 1 of 1 route")
		result, _ = applyConfig(t, c, config("/apl"), &operatorv1.ApplyOptions{AllowRemovals: true})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 3, "")
	})
}
