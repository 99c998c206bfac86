package dashboard

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/config/visible"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// liveApply is the running or most recent apply.
type liveApply struct {
	Revision uint64 `json:"revision"`
	Author   string `json:"author"`
	Message  string `json:"message"`
	DryRun   bool   `json:"dry_run"`
	Began    string `json:"began"`
	// Ended is empty while the apply is running.
	Ended   string `json:"ended"`
	Outcome string `json:"outcome"`
	Reason  string `json:"reason"`
	// Phases counts the nodes in each phase. Nodes lists problem nodes first.
	Phases map[string]int        `json:"phases"`
	Nodes  []report.NodeProgress `json:"nodes"`
}

// phaseOrder is the order in which nodes are listed.
var phaseOrder = []string{"refused", "timed out", "skipped", "away", "offered", "prepared", "serving"}

// applyOf returns the running or most recent apply, or nil if there is none or the control node lacks
// GetApply.
func applyOf(ctx context.Context, c *client.Conn) (*liveApply, error) {
	response, err := c.GetApply(ctx, &operatorv1.GetApplyRequest{})
	m := response.GetApply()
	if err != nil || m == nil {
		return nil, ifSupported(err)
	}
	a := &liveApply{
		Revision: m.GetRevision(), Author: m.GetAuthor(), Message: m.GetMessage(), DryRun: m.GetDryRun(),
		Began: output.RFC3339(m.GetBegan()), Ended: output.RFC3339(m.GetEnded()),
		Outcome: report.Outcomes[m.GetResult().GetOutcome()], Reason: cmp.Or(m.GetError(), m.GetResult().GetReason()),
		Phases: map[string]int{}, Nodes: []report.NodeProgress{},
	}
	for _, n := range m.GetNodes() {
		phase := report.Phases[n.GetPhase()]
		a.Phases[phase]++
		a.Nodes = append(a.Nodes, report.NodeProgress{Name: n.GetName(), Phase: phase, Note: n.GetNote()})
	}
	slices.SortStableFunc(a.Nodes, func(x, y report.NodeProgress) int {
		return cmp.Compare(slices.Index(phaseOrder, x.Phase), slices.Index(phaseOrder, y.Phase))
	})
	a.Nodes = a.Nodes[:min(len(a.Nodes), liveProgress)]
	return a, nil
}

// followApply sends apply progress until ctx is done. It runs separately from the state updates, which take
// seconds when a node hangs.
func followApply(ctx context.Context, c *client.Conn, send func(event string, value any) error) {
	for {
		apply, err := applyOf(ctx, c)
		if err != nil || send("apply", apply) != nil {
			return // sendLive reports the same error
		}
		pause := updateInterval
		if apply != nil && apply.Ended == "" {
			pause = applyInterval
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// sendChanges serves the diff between the revisions "from" and "to".
func sendChanges(d client.Dialer, w http.ResponseWriter, r *http.Request) {
	from, errFrom := strconv.ParseUint(r.FormValue("from"), 10, 64)
	to, errTo := strconv.ParseUint(r.FormValue("to"), 10, 64)
	if errFrom != nil || errTo != nil {
		http.Error(w, "from and to must be revision numbers", http.StatusBadRequest)
		return
	}
	ctx, cancel := d.WithTimeout(r.Context())
	defer cancel()
	c, err := d.Connect(ctx, io.Discard)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadGateway)
		return
	}
	defer c.Close()
	m, err := c.DiffRevisions(ctx, &operatorv1.DiffRevisionsRequest{From: from, To: to})
	if err != nil {
		http.Error(w, client.RPCError(err).Error(), http.StatusBadGateway)
		return
	}
	changes := []report.Change{}
	for _, one := range m.GetChanges()[:min(len(m.GetChanges()), report.MaxListedChanges)] {
		changes = append(changes, report.ChangeOf(one))
	}
	data, err := json.Marshal(map[string]any{"changes": changes, "more": len(m.GetChanges()) - len(changes)})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprint(w, visible.JSON(string(data)))
}
