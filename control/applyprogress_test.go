package control

import (
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestProgressShowsWhatAnApplyDoes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := c.Rollouts.Progress(); got != nil {
			t.Errorf("before the first apply: %v", got)
		}
		during := make(chan *operatorv1.ApplyProgress, 1)
		asked := func(*fleetv1.Release) []*fleetv1.Refusal {
			during <- c.Rollouts.Progress()
			return []*fleetv1.Refusal{fleettest.Refusal("server.port", "the port is in use")}
		}
		join(t, c, &fleettest.Node{Name: "n1", Refuse: asked}, &fleettest.Node{Name: "n2"})
		result, _ := applyConfig(t, c, document(1), &operatorv1.ApplyOptions{Message: "first"})
		checkOutcome(t, result, refused, 0, "the port is in use")
		if p := <-during; p.GetRevision() != 1 || p.GetAuthor() != "admin" || p.GetMessage() != "first" ||
			p.GetBegan() == nil || p.GetEnded() != nil || p.GetResult() != nil {
			t.Errorf("during the apply: %v", p)
		}
		p := c.Rollouts.Progress()
		if p.GetEnded() == nil || p.GetResult().GetOutcome() != refused || len(p.GetNodes()) != 2 {
			t.Fatalf("after it: %v", p)
		}
		if n := p.GetNodes()[0]; n.GetName() != "n1" || n.GetPhase() != operatorv1.NodePhase_NODE_PHASE_REFUSED || n.GetNote() == "" {
			t.Errorf("the node that has refused: %v", n)
		}
	})
}
