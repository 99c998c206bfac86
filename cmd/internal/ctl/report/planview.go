package report

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// FollowPlan shows the events of a plan until the result arrives.
func FollowPlan(f output.Format, stream ApplyStream, v *PlanView) error {
	defer v.changes.end() // flush even if the stream fails
	for {
		event, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("control node closed the stream without a result")
		case err != nil:
			return client.RPCError(err)
		case event.GetResult() != nil:
			return showPlan(f, v, event.GetResult())
		}
		v.handle(event)
	}
}

// showPlan prints the plan. The result determines the exit code.
func showPlan(f output.Format, v *PlanView, r *operatorv1.ApplyResult) error {
	var err error
	v.outcome = r.GetOutcome()
	switch {
	case f.Structured():
		err = f.Print(v.out, v.plan(r))
	case f == Markdown:
		err = v.printMarkdown(r)
	default:
		v.changes.end()
		v.finish(r, f.Wide())
	}
	if err == nil && r.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED {
		return ErrNegative
	}
	return err
}

// PlanView collects the events of a plan and prints changes as they arrive.
type PlanView struct {
	*ApplyView
	replay  *operatorv1.ReplayResult // nil if nothing was replayed
	outcome operatorv1.ApplyOutcome
}

// HasChanges reports whether the plan is complete and applying it would create a revision.
func (v *PlanView) HasChanges() bool {
	return v.outcome == operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN
}

// Invalid shows the problems of a config that was not sent to the cluster, and returns [ErrNegative].
func (v *PlanView) Invalid(f output.Format, problems []Problem) error {
	PrintProblems(v.errors, v.file, problems)
	if f == Markdown {
		v.result.Problems = problems
		if err := v.printMarkdown(nil); err != nil {
			return err
		}
	}
	return ErrNegative
}

// Limits that keep a plan on one screen; see changeList.
const (
	maxPlannedChanges          = 10
	maxPlannedChangesPerAction = 3
)

func NewPlanView(v *ApplyView) *PlanView {
	v.changes.complete, v.changes.perAction = maxPlannedChanges, maxPlannedChangesPerAction
	return &PlanView{ApplyView: v}
}

func (v *PlanView) handle(event *operatorv1.ApplyEvent) {
	switch e := event.GetEvent().(type) {
	case *operatorv1.ApplyEvent_Replay:
		v.replay = e.Replay
	case *operatorv1.ApplyEvent_Assertions:
		v.recordAssertions(e.Assertions)
	case *operatorv1.ApplyEvent_Node:
		v.record(NodeProgress{e.Node.GetName(), Phases[e.Node.GetPhase()], e.Node.GetNote()})
	default:
		v.ApplyView.handle(event)
	}
}

// planOutput is the JSON output of plan.
type planOutput struct {
	Outcome  string        `json:"outcome"`
	Revision uint64        `json:"revision"` // the active revision
	Reason   string        `json:"reason"`
	Problems []Problem     `json:"problems"`
	Changes  []Change      `json:"changes"`
	Opens    []Opening     `json:"opens"`
	Nodes    []plannedNode `json:"nodes"`
	// Sampled is the number of sampled requests, and Requests is the total number of requests that the sample
	// represents.
	Sampled   uint64          `json:"sampled"`
	Requests  uint64          `json:"requests"`
	Seconds   float64         `json:"seconds"` // time span of the sample
	Undecided uint64          `json:"undecided"`
	Moved     []movedRequests `json:"moved"`
	// Unlisted counts the requests that would be served differently but are omitted from Moved to limit its
	// length.
	Unlisted uint64 `json:"unlisted"`
	// Shares lists the routes whose traffic split would change. UnlistedShares counts the omitted routes.
	Shares         []shareChange `json:"shares"`
	UnlistedShares uint32        `json:"unlisted_shares"`
	Cluster        string        `json:"cluster,omitempty"`

	Assertions []assertionResult `json:"assertions,omitempty"`
}

type plannedNode struct {
	NodeProgress `yaml:",inline"`
	Sampled      uint64 `json:"sampled"`
}

// movedRequests is a group of sampled requests that would be served differently.
type movedRequests struct {
	Method string `json:"method"`
	Host   string `json:"host"`
	Path   string `json:"path"`
	Count  uint64 `json:"count"`
	// Share is the group's fraction of all traffic, from 0 to 1.
	Share  float64 `json:"share"`
	Effect string  `json:"effect"`
	From   string  `json:"from"`
	To     string  `json:"to"`
}

func effectName(e fleetv1.ReplayEffect) string {
	return strings.ToLower(strings.TrimPrefix(e.String(), "REPLAY_EFFECT_"))
}

func share(part, all uint64) float64 {
	if all == 0 {
		return 0
	}
	return float64(part) / float64(all)
}

func (v *PlanView) plan(r *operatorv1.ApplyResult) planOutput {
	sum := v.replay.GetSum()
	p := planOutput{
		Outcome: Outcomes[r.GetOutcome()], Revision: r.GetRevision(), Reason: r.GetReason(),
		Problems: v.result.Problems, Changes: v.result.Changes, Cluster: v.result.Cluster,
		Opens: openingsOf(v.result.Problems), Assertions: v.result.Assertions,
		Sampled: sum.GetSampled(), Requests: sum.GetWeight(),
		Seconds: sum.GetSpan().AsDuration().Round(time.Second).Seconds(), Undecided: sum.GetUndecided(),
		Nodes: []plannedNode{}, Moved: []movedRequests{}, Unlisted: sum.GetRest().GetCount(),
		Shares: sharesOf(v.replay), UnlistedShares: v.replay.GetUnlistedShares(),
	}
	for _, n := range v.result.Nodes {
		one := plannedNode{NodeProgress: n}
		at := slices.IndexFunc(v.replay.GetNodes(), func(r *operatorv1.NodeReplay) bool { return r.GetName() == n.Name })
		if at >= 0 {
			one.Sampled = v.replay.GetNodes()[at].GetSampled()
			one.Note = skipReason(v.replay.GetNodes()[at])
		}
		p.Nodes = append(p.Nodes, one)
	}
	for _, m := range sum.GetMoved() {
		p.Moved = append(p.Moved, movedRequests{
			m.GetMethod(), m.GetHost(), m.GetPath(), m.GetCount(), share(m.GetWeight(), sum.GetWeight()),
			effectName(m.GetEffect()), m.GetFrom(), m.GetTo(),
		})
	}
	return p
}

// skipReason returns the reason a node's requests were not replayed, or "".
func skipReason(n *operatorv1.NodeReplay) string {
	if n.GetOff() {
		return "sampling is disabled (request_sample: false)"
	}
	return n.GetFailure()
}

// finish prints the remainder of the plan, after the list of changes.
func (v *PlanView) finish(r *operatorv1.ApplyResult, all bool) {
	switch r.GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		fmt.Fprintf(v.out, "no difference from revision %d\n", r.GetRevision())
		return
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN:
		v.printNodes()
		v.printAssertionSummary()
		v.printTraffic(all)
		v.printShares(all)
	default:
		if r.GetPredictedHarm() && v.replay != nil {
			v.printTraffic(all)
		}
		fmt.Fprintf(v.errors, "an apply would be rejected: %s\n", output.Printable(r.GetReason()))
		v.hintSkip()
	}
}

// printNodes prints how many nodes accepted the config, and lists the nodes that did not.
func (v *PlanView) printNodes() {
	if n := len(v.nodesIn("prepared")); n > 0 {
		fmt.Fprintf(v.out, "config accepted by %s\n", output.Count(n, "node"))
	} else {
		fmt.Fprintln(v.out, "no connected node accepted the config")
	}
	for _, n := range v.result.Nodes {
		if n.Phase != "prepared" {
			fmt.Fprintln(v.out, v.line(n))
		}
	}
}

// maxMovedLines is the number of request groups printed without -o wide.
const maxMovedLines = 10

func (v *PlanView) printTraffic(all bool) {
	if v.replay == nil {
		fmt.Fprintln(v.errors, "recent requests were not compared: the control node runs an older version")
		return
	}
	for _, n := range v.replay.GetNodes() {
		if reason := skipReason(n); reason != "" {
			fmt.Fprintf(v.out, "requests to node %s are not included: %s\n", output.Printable(n.GetName()),
				output.Printable(reason))
		}
	}
	sum := v.replay.GetSum()
	if sum.GetSampled() == 0 {
		fmt.Fprintln(v.out, "no recent requests to compare")
		return
	}
	lines := movedLines(sum, describeMove)
	if !all && manyUnlisted(lines) {
		lines = movedLines(sum, describeEffect)
	}
	count, weight := sum.GetRest().GetCount(), sum.GetRest().GetWeight()
	for _, l := range lines {
		count, weight = count+l.count, weight+l.weight
	}
	of := fmt.Sprintf("of %s sampled requests from the last %s", output.Thousands(sum.GetSampled()),
		period(sum.GetSpan().AsDuration()))
	switch {
	case count == 0 && len(v.replay.GetShares()) > 0:
		fmt.Fprintf(v.out, "%s none would change route\n", of)
	case count == 0:
		fmt.Fprintf(v.out, "%s none would be routed differently\n", of)
	default:
		fmt.Fprintf(v.out, "%s %s would be routed differently, %s of the traffic:\n", of,
			v.paint.Paint(output.Yellow, output.Thousands(count)), percent(weight, sum.GetWeight()))
	}
	shown := len(lines)
	if !all {
		shown = min(shown, maxMovedLines)
	}
	unlisted := sum.GetRest().GetCount()
	for i, l := range lines {
		if i >= shown {
			unlisted += l.count
			continue
		}
		fmt.Fprintf(v.out, "%9s %s: %s\n", output.Thousands(l.count), l.what, l.examples(all))
	}
	if unlisted > 0 {
		hint := "; use -o wide to list more"
		if all {
			hint = ""
		}
		fmt.Fprintf(v.out, "%9s others%s\n", output.Thousands(unlisted), hint)
	}
	if n := sum.GetUndecided(); n > 0 {
		fmt.Fprintf(v.out, "%s cannot be evaluated, %s of the traffic: routing depends on credentials, addresses or "+
			"values that are not sampled\n",
			output.Thousands(n), percent(sum.GetUndecidedWeight(), sum.GetWeight()))
	}
}

// movedLine aggregates requests with the same routing change.
type movedLine struct {
	what          string
	count, weight uint64
	shapes        []string // such as "GET /users/*", most frequent first
}

func movedLines(sum *fleetv1.Replay, describe func(*fleetv1.MovedRequests) string) []*movedLine {
	var lines []*movedLine
	known := map[string]*movedLine{}
	for _, m := range sum.GetMoved() {
		what := describe(m)
		l := known[what]
		if l == nil {
			l = &movedLine{what: what}
			known[what] = l
			lines = append(lines, l)
		}
		l.count += m.GetCount()
		l.weight += m.GetWeight()
		l.shapes = append(l.shapes, output.Printable(m.GetMethod()+" "+m.GetHost()+m.GetPath()))
	}
	slices.SortStableFunc(lines, func(a, b *movedLine) int { return int(min(b.weight, 1<<40)) - int(min(a.weight, 1<<40)) })
	return lines
}

// manyUnlisted reports whether printing only the first maxMovedLines lines would omit more than a tenth of the
// affected requests, as when hundreds of routes change.
func manyUnlisted(lines []*movedLine) bool {
	var all, unlisted uint64
	for i, l := range lines {
		all += l.count
		if i >= maxMovedLines {
			unlisted += l.count
		}
	}
	return 10*unlisted > all
}

const maxExamples = 3

func (l *movedLine) examples(all bool) string {
	if all || len(l.shapes) <= maxExamples {
		return strings.Join(l.shapes, ", ")
	}
	return strings.Join(l.shapes[:maxExamples], ", ") + ", …"
}

func describeMove(m *fleetv1.MovedRequests) string {
	from, to := output.Printable(m.GetFrom()), output.Printable(m.GetTo())
	switch m.GetEffect() {
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REROUTED:
		return "from " + from + " to " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_RETARGETED:
		return "to other backends of " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNROUTED:
		return "would get 404"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_ROUTED:
		return "from 404 to " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REDIRECTED:
		if to == "" {
			return "would be redirected to https"
		}
		return "would be redirected by " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED:
		return "would get the fixed response of " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REFUSED:
		return "would be refused by " + to
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNREACHABLE:
		return "would reach a closed port"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_UNCERTIFIED:
		return "would lose their certificate"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_WRONG_PROTOCOL:
		return "would reach a port that switches between HTTP and HTTPS"
	}
	return "would be served differently"
}

// describeEffect is like describeMove but omits route names, so that similar routing changes can be aggregated.
func describeEffect(m *fleetv1.MovedRequests) string {
	switch m.GetEffect() {
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REROUTED:
		return "to another route"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_RETARGETED:
		return "to other backends"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_ROUTED:
		return "from 404 to a route"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REDIRECTED:
		return "would be redirected"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_RESPONDED:
		return "would get a fixed response"
	case fleetv1.ReplayEffect_REPLAY_EFFECT_REFUSED:
		return "would be refused"
	}
	return describeMove(m) // the remaining effects name no route
}

func percent(part, all uint64) string {
	p := 100 * share(part, all)
	switch {
	case p > 0 && p < 0.01:
		return "less than 0.01 %"
	case p < 1:
		return fmt.Sprintf("%.2g %%", p)
	}
	return fmt.Sprintf("%.0f %%", p)
}

// period formats d as a time period, such as "hour" or "17 minutes".
func period(d time.Duration) string {
	minutes := int((d + time.Minute - 1) / time.Minute)
	switch {
	case minutes >= 59:
		return "hour"
	case minutes <= 1:
		return "minute"
	}
	return fmt.Sprintf("%d minutes", minutes)
}

// shareChange is the JSON form of a change in a route's traffic shares, which range from 0 to 1.
type shareChange struct {
	Route    string         `json:"route"`
	Moved    float64        `json:"moved"`
	Backends []backendShare `json:"backends"`
}

type backendShare struct {
	Address string  `json:"address"`
	Before  float64 `json:"before"`
	After   float64 `json:"after"`
}

func sharesOf(m *operatorv1.ReplayResult) []shareChange {
	changes := []shareChange{}
	for _, route := range m.GetShares() {
		c := shareChange{route.GetRoute(), route.GetMoved(), []backendShare{}}
		for _, b := range route.GetBackends() {
			c.Backends = append(c.Backends, backendShare{b.GetAddress(), b.GetBefore(), b.GetAfter()})
		}
		changes = append(changes, c)
	}
	return changes
}

// printShares lists the routes whose traffic split would change. Unless all is set, it truncates long lists.
func (v *PlanView) printShares(all bool) {
	changes := sharesOf(v.replay)
	total := len(changes) + int(v.replay.GetUnlistedShares())
	if total == 0 {
		return
	}
	fmt.Fprintf(v.out, "traffic shares would change in %s:\n", v.paint.Paint(output.Yellow, output.Count(total, "route")))
	if !all {
		changes = changes[:min(len(changes), maxMovedLines)]
	}
	for _, c := range changes {
		var backends []string
		for i, b := range c.Backends {
			if !all && i == maxExamples {
				backends = append(backends, "…")
				break
			}
			backends = append(backends, fmt.Sprintf("%s %s → %s", output.Printable(b.Address), sharePercent(b.Before),
				sharePercent(b.After)))
		}
		fmt.Fprintf(v.out, "  %s: %s of its requests would move: %s\n", output.Printable(c.Route),
			sharePercent(c.Moved), strings.Join(backends, ", "))
	}
	if more := total - len(changes); more > 0 {
		fmt.Fprintf(v.out, "  and %s more\n", output.Thousands(uint64(more)))
	}
}

// sharePercent formats a share with up to two decimals, so that 99.9% is not rounded to 100%.
func sharePercent(share float64) string { return fmt.Sprintf("%g %%", math.Round(share*1e4)/100) }
