package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// rolloutOutput is the JSON form of a rollout in waves.
type rolloutOutput struct {
	Revision uint64       `json:"revision"`
	State    string       `json:"state"`
	Wave     uint32       `json:"wave"`
	Waves    uint32       `json:"waves"`
	Nodes    rolloutNodes `json:"nodes"`
	Reason   string       `json:"reason"`
}

type rolloutNodes struct {
	New uint32 `json:"new"`
	Old uint32 `json:"old"`
}

func rolloutOf(m *operatorv1.RolloutStatus) rolloutOutput {
	return rolloutOutput{m.GetRevision(), m.GetState(), m.GetWave(), m.GetWaves(), rolloutNodes{m.GetNew(), m.GetOld()}, m.GetReason()}
}

func newRolloutCommand(s *settings) *cobra.Command {
	status := &cobra.Command{
		Use: "status", Short: "Show the latest rollout in waves", Example: "  pyservectl rollout status\n  pyservectl rollout status -o json", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client) error {
				m, err := c.GetRollout(ctx, &operatorv1.GetRolloutRequest{})
				if err != nil {
					return rpcError(err)
				}
				return showRollout(s.output, cmd.OutOrStdout(), m.GetRollout())
			})
		},
	}
	return group("rollout", "Monitor and control a rollout in waves", "  pyservectl rollout status\n  pyservectl rollout abort", status,
		s.rolloutAction("pause", "Hold the rollout at the current wave; a regression still rolls it back", operatorv1.RolloutAction_ROLLOUT_ACTION_PAUSE),
		s.rolloutAction("resume", "Continue a paused rollout", operatorv1.RolloutAction_ROLLOUT_ACTION_RESUME),
		s.rolloutAction("promote", "Apply the revision to all remaining nodes immediately", operatorv1.RolloutAction_ROLLOUT_ACTION_PROMOTE),
		s.rolloutAction("abort", "Abort the rollout and return all nodes to the active revision", operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT),
	)
}

func (s *settings) rolloutAction(name, about string, action operatorv1.RolloutAction) *cobra.Command {
	return &cobra.Command{
		Use: name, Short: about, Example: "  pyservectl rollout " + name, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return changeError(s.withClient(cmd, func(ctx context.Context, c *client) error {
				m, err := c.ChangeRollout(ctx, &operatorv1.ChangeRolloutRequest{Action: action})
				if err != nil {
					return rpcError(err)
				}
				return showRollout(s.output, cmd.OutOrStdout(), m.GetRollout())
			}))
		},
	}
}

// changeError adds advice to a connection error. The call is not retried, because another rollout may have
// started in the meantime.
func changeError(err error) error {
	if errors.As(err, new(connectionError)) {
		return fmt.Errorf("%w; pyservectl rollout status shows whether the rollout has changed", err)
	}
	return err
}

func showRollout(f format, out io.Writer, m *operatorv1.RolloutStatus) error {
	return f.show(out, view{
		value: rolloutOf(m),
		names: []string{fmt.Sprint(m.GetRevision())},
		text: func(out io.Writer) error {
			_, err := fmt.Fprintln(out, strings.Join(rolloutLines(m), "\n"))
			return err
		},
	})
}

// maxRolloutLine is the maximum length of a single-line rollout status.
const maxRolloutLine = 100

// rolloutLines returns the state of a rollout. A long reason gets an indented line for each clause.
func rolloutLines(m *operatorv1.RolloutStatus) []string {
	text := describeRollout(m)
	if len(text) <= maxRolloutLine {
		return []string{text}
	}
	lines := strings.Split(text, "; ")
	for i := 1; i < len(lines); i++ {
		lines[i] = "  " + lines[i]
	}
	return lines
}

// describeRollout returns the state of a rollout as a sentence.
func describeRollout(m *operatorv1.RolloutStatus) string {
	nodes := fmt.Sprintf("%d of %s serve revision %d", m.GetNew(), count(int(m.GetNew()+m.GetOld()), "node"), m.GetRevision())
	reason := ""
	if m.GetReason() != "" {
		reason = "; " + printable(m.GetReason())
	}
	switch m.GetState() {
	case "":
		return "no revision has been rolled out in waves yet: pyservectl apply --strategy waves FILE"
	case "done":
		return fmt.Sprintf("done: revision %d has reached all waves%s", m.GetRevision(), reason)
	case "rolled_back", "aborted":
		if m.GetNew() > 0 {
			reason = fmt.Sprintf(", still served by %d of %s%s", m.GetNew(), count(int(m.GetNew()+m.GetOld()), "node"), reason)
		}
		return fmt.Sprintf("%s: revision %d%s", rolloutEnds[m.GetState()], m.GetRevision(), reason)
	}
	if m.GetWave() == 0 {
		return fmt.Sprintf("%s: revision %d, before the first wave%s", m.GetState(), m.GetRevision(), reason)
	}
	return fmt.Sprintf("%s: wave %d of %d, %s%s", m.GetState(), m.GetWave(), m.GetWaves(), nodes, reason)
}

var rolloutEnds = map[string]string{"rolled_back": "rolled back", "aborted": "aborted"}
