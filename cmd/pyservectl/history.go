package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// revisionOutput is the JSON form of a revision.
type revisionOutput struct {
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
	Parent   uint64 `json:"parent"`
	Author   string `json:"author"`
	Message  string `json:"message"`
	Created  string `json:"created"`
	Active   bool   `json:"active"`
	Whole    bool   `json:"whole"`
}

// rolledBackOutput is the JSON form of a revision whose rollout in waves was rolled back or aborted.
type rolledBackOutput struct {
	revisionOutput
	State  string `json:"state"`
	Reason string `json:"reason"`
}

// historyOutput is the JSON output of history. Scripts expect Revisions to start with the active revision and to hold
// only rollback targets, so rolled-back revisions have their own list.
type historyOutput struct {
	Revisions  []revisionOutput   `json:"revisions"`
	RolledBack []rolledBackOutput `json:"rolled_back"`
}

func newHistoryCommand(s *settings) *cobra.Command {
	limit := uint32(0)
	cmd := &cobra.Command{
		Use:   "history",
		Short: "List revisions, newest first",
		Long: `List revisions, newest first, with their time, author and message.

The configs of the last 200 revisions are kept for rollbacks. Older revisions remain in the list but
cannot be restored.

A revision whose rollout in waves was rolled back or aborted is listed with the reason, in JSON
under "rolled_back". It never became active, so you cannot roll back to it.`,
		Example: `  pyservectl history
  pyservectl history --limit 10 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client) error { return history(ctx, s.output, c, limit, cmd.OutOrStdout()) })
		},
	}
	cmd.Flags().Uint32Var(&limit, "limit", 0, "show only the last `N` revisions; 0 shows all")
	return cmd
}

func listRevisions(ctx context.Context, c *client, limit uint32) (historyOutput, error) {
	h := historyOutput{[]revisionOutput{}, []rolledBackOutput{}}
	stream, err := c.ListRevisions(ctx, &operatorv1.ListRevisionsRequest{Limit: limit})
	err = receiveAll(stream, err, func(m *operatorv1.ListRevisionsResponse) {
		for _, r := range m.GetRevisions() {
			h.Revisions = append(h.Revisions, revisionOf(r))
		}
		for _, r := range m.GetRolledBack() {
			h.RolledBack = append(h.RolledBack, rolledBackOutput{revisionOf(r.GetRevision()), r.GetState(), r.GetReason()})
		}
	})
	return h, err
}

func revisionOf(r *operatorv1.RevisionSummary) revisionOutput {
	return revisionOutput{
		r.GetRevision(), r.GetDigest(), r.GetParent(), r.GetAuthor(), r.GetMessage(),
		r.GetCreated().AsTime().Format(time.RFC3339), r.GetActive(), r.GetWhole(),
	}
}

func history(ctx context.Context, f format, c *client, limit uint32, out io.Writer) error {
	h, err := listRevisions(ctx, c, limit)
	if err != nil {
		return err
	}
	return printHistory(f, out, h)
}

func printHistory(f format, out io.Writer, h historyOutput) error {
	return f.show(out, view{
		value: h,
		names: namesOf(h.Revisions, func(r revisionOutput) string { return strconv.FormatUint(r.Revision, 10) }),
		text:  func(out io.Writer) error { return historyTable(f, out, h) },
	})
}

func historyTable(f format, out io.Writer, h historyOutput) error {
	if len(h.Revisions) == 0 {
		_, err := fmt.Fprintln(out, "nothing was applied yet: pyservectl apply FILE")
		return err
	}
	var rows [][]string
	add := func(r revisionOutput, label, message string) {
		digest := short(r.Digest)
		if f.wide() {
			digest = r.Digest
		}
		rows = append(rows, []string{label, digest, r.Author, r.Created, message})
	}
	pending := h.RolledBack
	addRolledBack := func(above uint64) {
		for ; len(pending) > 0 && pending[0].Revision > above; pending = pending[1:] {
			r := pending[0]
			label := fmt.Sprintf("%d (%s)", r.Revision, rolloutEnds[r.State])
			add(r.revisionOutput, label, strings.TrimPrefix(r.Message+" ("+r.Reason+")", " "))
		}
	}
	for _, r := range h.Revisions {
		addRolledBack(r.Revision)
		add(r, r.label(), r.Message)
	}
	addRolledBack(0)
	return table(out, []string{"REVISION", "DIGEST", "AUTHOR", "CREATED", "MESSAGE"}, rows)
}

// label returns the revision number with its state in parentheses.
func (r revisionOutput) label() string {
	number := strconv.FormatUint(r.Revision, 10)
	switch {
	case r.Active:
		return number + " (active)"
	case !r.Whole:
		return number + " (line only)"
	}
	return number
}

func newRollbackCommand(s *settings) *cobra.Command {
	flags := applyFlags{}
	cmd := &cobra.Command{
		Use: "rollback [REV]", ValidArgsFunction: s.completeOne(revisions),
		Short: "Roll back to an earlier revision",
		Long: `Roll back to revision REV, by default the revision before the active one.

A rollback creates a new revision with the old content and applies it as usual: every connected node
prepares it first, and nothing changes if any node fails. All nodes then switch at once.
Intermediate revisions stay in the history, so a rollback can itself be rolled back.

During a rollout in waves, a rollback without REV aborts the rollout and returns all nodes to the
active revision.`,
		Example: `  pyservectl rollback
  pyservectl rollback 7 --message "shop v2 loses carts"
  pyservectl rollback 7 --dry-run`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			revision, err := revisionArgument(args)
			if err != nil {
				return err
			}
			return s.rollback(cmd, revision, flags)
		},
	}
	flags.register(cmd)
	s.completeFlag(cmd, "skip", nodeNames)
	cmd.Flags().Lookup("message").Usage = `message to record in the history (default "rollback to revision REV")`
	return cmd
}

// revisionArgument parses REV, returning 0 if it is absent.
func revisionArgument(args []string) (uint64, error) {
	if len(args) == 0 {
		return 0, nil
	}
	revision, err := strconv.ParseUint(args[0], 10, 64)
	if err != nil || revision == 0 {
		return 0, fmt.Errorf("%q is not a revision: use a number from pyservectl history", args[0])
	}
	return revision, nil
}

func (s *settings) rollback(cmd *cobra.Command, revision uint64, flags applyFlags) error {
	ctx, _, cancel := s.withRolloutTimeout(cmd.Context())
	defer cancel()
	request := &operatorv1.RollbackRequest{Revision: revision, Options: s.applyOptions(flags)}
	v := NewApplyView(s.output, cmd.OutOrStdout(), cmd.ErrOrStderr(), "stored config", nil)
	err := s.dialer.retryOnOtherControls(ctx, cmd.ErrOrStderr(), func(c *client) error {
		v.restart()
		stream, err := c.Rollback(ctx, request)
		if err != nil {
			return rpcError(err)
		}
		return follow(cmd.Context(), s.output, stream, v)
	})
	return timeoutError(cmd, ctx, err)
}
