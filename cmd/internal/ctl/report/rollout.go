package report

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// rolloutOutput is the JSON form of a rollout in waves.
type rolloutOutput struct {
	Revision      uint64                  `json:"revision"`
	State         operatorv1.RolloutState `json:"state"`
	Wave          uint32                  `json:"wave"`
	Waves         uint32                  `json:"waves"`
	Nodes         rolloutNodes            `json:"nodes"`
	Reason        string                  `json:"reason"`
	UnprovenUntil time.Time               `json:"unproven_until,omitzero"`
}

type rolloutNodes struct {
	New uint32 `json:"new"`
	Old uint32 `json:"old"`
}

func rolloutOf(m *operatorv1.RolloutStatus) rolloutOutput {
	out := rolloutOutput{
		Revision: m.GetRevision(), State: m.RolloutState(), Wave: m.GetWave(), Waves: m.GetWaves(),
		Nodes: rolloutNodes{m.GetNew(), m.GetOld()}, Reason: m.GetReason(),
	}
	if until := m.GetUnprovenUntil(); until != nil {
		out.UnprovenUntil = until.AsTime().Truncate(time.Second)
	}
	return out
}

func ShowRollout(f output.Format, out io.Writer, m *operatorv1.RolloutStatus) error {
	return f.Show(out, output.View{
		Value: rolloutOf(m),
		Names: []string{fmt.Sprint(m.GetRevision())},
		Table: output.Lines(rolloutLines(m)...),
	})
}

// maxRolloutLine is the maximum length of a single-line rollout status.
const maxRolloutLine = 100

// rolloutLines formats a rollout's state. A long status is split into one indented line per clause.
func rolloutLines(m *operatorv1.RolloutStatus) []string {
	text := DescribeRollout(m)
	if len(text) <= maxRolloutLine {
		return []string{text}
	}
	lines := strings.Split(text, "; ")
	for i := 1; i < len(lines); i++ {
		lines[i] = "  " + lines[i]
	}
	return lines
}

// DescribeRollout returns the state of a rollout as a sentence.
func DescribeRollout(m *operatorv1.RolloutStatus) string {
	nodes := fmt.Sprintf("%d of %s serve revision %d", m.GetNew(), output.Count(int(m.GetNew()+m.GetOld()), "node"),
		m.GetRevision())
	reason := ""
	if m.GetReason() != "" {
		reason = "; " + output.Printable(m.GetReason())
	}
	switch m.RolloutState() {
	case operatorv1.RolloutWatching, operatorv1.RolloutRegressed:
		return fmt.Sprintf("%s: revision %d%s", m.RolloutState(), m.GetRevision(), reason)
	case "":
		return "no revision has been rolled out in waves yet: run pyservectl apply --strategy waves FILE"
	case operatorv1.RolloutDone:
		if until := m.GetUnprovenUntil(); until != nil {
			reason += "; a changed route that fails is rolled back until " +
				until.AsTime().Local().Format(time.TimeOnly)
		}
		if m.GetWatch() {
			return fmt.Sprintf("done: the watch of revision %d has ended%s", m.GetRevision(), reason)
		}
		return fmt.Sprintf("done: revision %d has completed all waves%s", m.GetRevision(), reason)
	case operatorv1.RolloutRolledBack, operatorv1.RolloutAborted:
		if m.GetNew() > 0 {
			reason = fmt.Sprintf(", still served by %d of %s%s", m.GetNew(), output.Count(int(m.GetNew()+m.GetOld()),
				"node"), reason)
		}
		return fmt.Sprintf("%s: revision %d%s", endStateLabels[m.RolloutState()], m.GetRevision(), reason)
	}
	if m.GetWave() == 0 {
		return fmt.Sprintf("%s: revision %d, before the first wave%s", m.RolloutState(), m.GetRevision(), reason)
	}
	return fmt.Sprintf("%s: wave %d of %d, %s%s", m.RolloutState(), m.GetWave(), m.GetWaves(), nodes, reason)
}

var endStateLabels = map[operatorv1.RolloutState]string{
	operatorv1.RolloutRolledBack: "rolled back", operatorv1.RolloutAborted: "aborted",
}
