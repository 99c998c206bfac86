package report

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config/source"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// ApplyView shows the progress of an apply, one line per changed object and per node. On a terminal, node lines
// are redrawn in place; otherwise each is printed once, when the node finishes.
type ApplyView struct {
	// CannotSkip is set if the user may not pass --skip, which is then not suggested.
	CannotSkip bool

	out, errors io.Writer
	file        string
	source      *source.Config // nil for a stored config
	quiet       bool           // collect events without printing, for JSON and YAML
	changes     changeList
	live        bool
	paint       output.Painter
	result      applyOutput
	drawn       int             // screen rows of the node lines
	seen        map[string]bool // problems and changes shown before a retry; nil until the first retry
	started     bool
	printed     time.Time // when the wave status was last printed
	waveLines   int       // screen rows of the last wave status
	onWaves     func()    // called on the first wave event; may be nil
}

// maxLiveNodes is the maximum number of node lines redrawn in place; more would not fit on a screen.
const maxLiveNodes = 30

func newApplyView(out, errors io.Writer, file string, quiet bool) *ApplyView {
	return &ApplyView{
		out: out, errors: errors, file: file, quiet: quiet, live: output.CanRedraw(out), paint: output.NewPainter(out),
		changes: newChangeList(out, false),
		result:  applyOutput{Problems: []Problem{}, Changes: []Change{}, Nodes: []NodeProgress{}},
	}
}

// NewApplyView returns a view that prints in the format f. file names the config in problem messages. onWaves,
// if non-nil, is called if the cluster rolls the revision out in waves.
func NewApplyView(f output.Format, out, errors io.Writer, file string, onWaves func()) *ApplyView {
	v := newApplyView(out, errors, file, f.Structured() || f == Markdown)
	v.changes.all, v.onWaves = f.Wide(), onWaves
	return v
}

// SetSource shows the warnings from loading the config, and attributes later problems to the config's source
// files.
func (v *ApplyView) SetSource(c *source.Config) {
	v.source = c
	v.addProblems(LocalProblems(c.Problems...))
}

// SetCluster shows the cluster's name, if it has one.
func (v *ApplyView) SetCluster(name string) {
	if name != v.result.Cluster && name != "" && !v.quiet {
		fmt.Fprintln(v.out, "cluster:", output.Printable(name))
	}
	v.result.Cluster = name
}

func (v *ApplyView) addProblems(problems []Problem) {
	v.result.Problems = append(v.result.Problems, problems...)
	if !v.quiet {
		PrintProblems(v.errors, v.file, problems)
	}
}

// Phases maps node phases to their JSON values.
var Phases = map[operatorv1.NodePhase]string{
	operatorv1.NodePhase_NODE_PHASE_OFFERED:   "offered",
	operatorv1.NodePhase_NODE_PHASE_PREPARED:  "prepared",
	operatorv1.NodePhase_NODE_PHASE_COMMITTED: "serving",
	operatorv1.NodePhase_NODE_PHASE_REFUSED:   "refused",
	operatorv1.NodePhase_NODE_PHASE_AWAY:      "away",
	operatorv1.NodePhase_NODE_PHASE_TIMED_OUT: "timed out",
	operatorv1.NodePhase_NODE_PHASE_SKIPPED:   "skipped",
}

// Restart prepares the view for an RPC attempt. On a retry, the view omits the problems and changes that it has
// already shown.
func (v *ApplyView) Restart() {
	if v.started && v.seen == nil {
		v.seen = map[string]bool{}
		for _, p := range v.result.Problems {
			v.seen[fmt.Sprintf("%+v", p)] = true
		}
		for _, c := range v.result.Changes {
			v.seen[fmt.Sprintf("%+v", c)] = true
		}
	}
	v.started = true
}

func (v *ApplyView) handle(event *operatorv1.ApplyEvent) {
	switch e := event.GetEvent().(type) {
	case *operatorv1.ApplyEvent_Problem:
		p := problemsOf(v.source, e.Problem)
		if v.seen != nil && v.seen[fmt.Sprintf("%+v", p[0])] {
			return
		}
		v.addProblems(p)
	case *operatorv1.ApplyEvent_Change:
		c := ChangeOf(e.Change)
		if v.seen != nil && v.seen[fmt.Sprintf("%+v", c)] {
			return
		}
		v.result.Changes = append(v.result.Changes, c)
		if !v.quiet {
			v.changes.add(c)
		}
	case *operatorv1.ApplyEvent_WaitingFor:
		fmt.Fprintf(v.errors, "waiting for the rollout of revision %d to finish\n", e.WaitingFor)
		if v.onWaves != nil {
			v.onWaves()
		}
	case *operatorv1.ApplyEvent_Testing:
		if v.onWaves != nil { // assertions have their own timeout
			v.onWaves()
		}
	case *operatorv1.ApplyEvent_Assertions:
		v.recordAssertions(e.Assertions)
		if !v.quiet {
			v.changes.end()
			v.printAssertionSummary()
			v.drawn = 0
		}
	case *operatorv1.ApplyEvent_Rollout:
		v.changes.end()
		v.rollout(e.Rollout)
	case *operatorv1.ApplyEvent_Node:
		v.changes.end()
		v.node(NodeProgress{e.Node.GetName(), Phases[e.Node.GetPhase()], e.Node.GetNote()})
	}
}

// repeatWaves is the interval at which a wave's status is repeated if it cannot be redrawn in place.
const repeatWaves = 20 * time.Second

// rollout shows the progress of a rollout in waves, a few lines per wave, updated in place on a terminal.
func (v *ApplyView) rollout(m *operatorv1.RolloutStatus) {
	before, now := v.result.Rollout, rolloutOf(m)
	v.result.Rollout = &now
	if before == nil && v.onWaves != nil {
		v.onWaves()
	}
	v.drawn = 0 // keep the node lines already drawn
	sameWave := before != nil && before.Wave == now.Wave && before.State == now.State
	if v.quiet || now.State == operatorv1.RolloutRolledBack || now.State == operatorv1.RolloutAborted ||
		now.State == operatorv1.RolloutRegressed || sameWave && !v.live && time.Since(v.printed) < repeatWaves {
		return
	}
	text := strings.Join(rolloutLines(m), "\n")
	if sameWave && v.live {
		v.erase(v.waveLines)
	}
	v.printed, v.waveLines = time.Now(), terminal.Height(v.out, text)
	fmt.Fprintln(v.out, text)
}

// outcome returns the value of the "outcome" key in the JSON output.
func (v *ApplyView) outcome(r *operatorv1.ApplyResult) string {
	if rollout := v.result.Rollout; rollout != nil &&
		(r.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED || rollout.State == operatorv1.RolloutRegressed) {
		return string(rollout.State) // rolled_back, aborted or regressed
	}
	return Outcomes[r.GetOutcome()]
}

func (v *ApplyView) node(n NodeProgress) {
	v.record(n)
	switch {
	case v.quiet:
	case v.live && len(v.result.Nodes) <= maxLiveNodes:
		v.redraw()
	case n.Phase != "offered" && n.Phase != "prepared":
		fmt.Fprintln(v.out, v.line(n))
	}
}

// record stores a node's latest progress.
func (v *ApplyView) record(n NodeProgress) {
	at := slices.IndexFunc(v.result.Nodes, func(known NodeProgress) bool { return known.Name == n.Name })
	if at < 0 {
		v.result.Nodes = append(v.result.Nodes, n)
	} else {
		v.result.Nodes[at] = n
	}
}

// redraw replaces the node lines on the terminal.
func (v *ApplyView) redraw() {
	v.erase(v.drawn)
	v.drawn = 0
	for _, n := range v.result.Nodes {
		line := v.line(n)
		fmt.Fprintln(v.out, line)
		v.drawn += terminal.Height(v.out, line)
	}
}

// erase removes the last rows from the screen.
func (v *ApplyView) erase(rows int) {
	fmt.Fprint(v.out, strings.Repeat("\x1b[1A\r\x1b[2K", rows))
}

func (v *ApplyView) line(n NodeProgress) string {
	color := output.Yellow
	switch n.Phase {
	case "serving":
		color = output.Green
	case "refused", "timed out":
		color = output.Red
	}
	line := fmt.Sprintf("node %s: %s", output.Printable(n.Name), v.paint.Paint(color, n.Phase))
	if n.Note != "" {
		line += ": " + output.Printable(n.Note)
	}
	return line
}

// finish prints a one-line summary of the result.
func (v *ApplyView) finish(r *operatorv1.ApplyResult) {
	v.changes.end()
	revision := fmt.Sprintf("revision %d (%s)", r.GetRevision(), output.ShortDigest(r.GetDigest()))
	if r.GetRevision() == 0 {
		revision = "no config"
	}
	if waves := v.result.Rollout; waves != nil {
		if waves.State == operatorv1.RolloutRegressed {
			fmt.Fprintf(v.errors, "regressed: revision %d: %s; %s is active\n", waves.Revision,
				output.Printable(r.GetReason()), revision)
			return
		}
		switch r.GetOutcome() {
		case operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED:
			fmt.Fprintf(v.out,
				"revision %d is being rolled out in waves: see pyservectl rollout status; %s is active\n",
				waves.Revision, revision)
			return
		case operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED:
			fmt.Fprintf(v.errors, "%s: revision %d: %s; %s is active\n", endStateLabels[waves.State],
				waves.Revision, output.Printable(r.GetReason()), revision)
			return
		}
	}
	switch r.GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED:
		fmt.Fprintf(v.out, "applied: %s, %s\n", revision, v.servedBy())
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		if reason := r.GetReason(); reason != "" {
			revision = output.Printable(reason)
			if len(v.result.Nodes) == 0 { // no node was involved
				fmt.Fprintf(v.out, "unchanged: %s\n", revision)
				return
			}
		}
		fmt.Fprintf(v.out, "unchanged: %s, %s\n", revision, v.servedBy())
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN:
		fmt.Fprintf(v.out, "dry run: config accepted by %s; nothing was changed, %s is active\n",
			output.Count(len(v.nodesIn("prepared")), "node"), revision)
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED:
		fmt.Fprintf(v.out, "stored: %s; nodes are updating: see pyservectl status -w\n", revision)
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE:
		nodes := "not every connected node"
		if len(v.nodesIn("serving", "timed out")) == 0 {
			nodes = "no node"
		}
		fmt.Fprintf(v.errors, "incomplete: %s is stored, but %s serves it: %s\n", revision, nodes,
			output.Printable(r.GetReason()))
	default:
		fmt.Fprintf(v.errors, "refused, nothing was changed: %s; %s is active\n", output.Printable(r.GetReason()), revision)
		v.hintSkip()
	}
}

// hintSkip suggests --skip if only some nodes failed.
func (v *ApplyView) hintSkip() {
	failed := v.nodesIn("refused", "timed out")
	if !v.CannotSkip && len(failed) > 0 && len(v.nodesIn("prepared", "offered")) > 0 {
		fmt.Fprintf(v.errors, "to apply the config to the remaining nodes, add --skip %s\n",
			output.Printable(strings.Join(failed, ",")))
	}
}

// servedBy describes how many nodes serve the revision, and names the skipped and disconnected nodes.
func (v *ApplyView) servedBy() string {
	away, skipped, serving := v.nodesIn("away"), v.nodesIn("skipped"), len(v.nodesIn("serving"))
	switch {
	case len(skipped) > 0:
		return fmt.Sprintf("served by %s, but not by %s", output.Count(serving, "node"),
			strings.Join(append(skipped, away...), ", "))
	case len(away) > 0 && serving == 0:
		return "no node is connected; these nodes will update when they reconnect: " + strings.Join(away, ", ")
	case len(away) > 0:
		return fmt.Sprintf("served by %s; these nodes are disconnected and will update when they reconnect: %s",
			output.Count(serving, "node"), strings.Join(away, ", "))
	case serving == 0:
		return "no node is connected; nodes will update when they connect"
	}
	return fmt.Sprintf("served by %s", output.Count(serving, "node"))
}

// nodesIn returns the names of the nodes in any of the phases.
func (v *ApplyView) nodesIn(phases ...string) (names []string) {
	for _, n := range v.result.Nodes {
		if slices.Contains(phases, n.Phase) {
			names = append(names, n.Name)
		}
	}
	return names
}
