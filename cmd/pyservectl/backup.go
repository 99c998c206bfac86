package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/config/datafile"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// backupPartSize is the payload size of one message, in bytes.
const backupPartSize = 1 << 20

func newBackupCommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the cluster's state to a file",
		Long: `Back up the cluster's state to a file with mode 0600: revisions, certificates, registered nodes,
contexts, revocations, tokens and the audit log.

The backup is encrypted with the storage encryption key, identity/seal.key in each control node's
data directory. Keep a copy of the identity directory elsewhere: the backup cannot be restored
without it. After "pyservectl keys rotate storage", make a new copy and keep the old copy for older backups.`,
		Example: `  pyservectl backup pyserve-$(date +%F).backup`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.withAccess(cmd, func(ctx context.Context, c operatorv1.AccessClient) error {
				size, err := fetchBackup(ctx, c, args[0])
				if err != nil {
					return err
				}
				if s.output.Structured() {
					return s.output.Print(cmd.OutOrStdout(), map[string]any{"file": args[0], "bytes": size})
				}
				_, err = fmt.Fprintf(cmd.OutOrStdout(),
					"wrote %s, %d bytes; restoring it requires a control node's identity/seal.key\n", args[0], size)
				return err
			})
		},
	}
}

// fetchBackup writes a backup to path. It replaces the file only when the backup is complete.
func fetchBackup(ctx context.Context, c operatorv1.AccessClient, path string) (size int64, err error) {
	if path == "" || path == "-" {
		return 0, errors.New("cannot write backup: a file name is required; standard output is not supported")
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // a device such as /dev/stdout would be replaced
		return 0, fmt.Errorf("cannot write backup: %s is not a regular file", path)
	}
	stream, err := c.Backup(ctx, &operatorv1.BackupRequest{})
	if err != nil {
		return 0, client.RPCError(err)
	}
	var receiveErr error
	err = datafile.Replace(path, 0o600, func(to io.Writer) error {
		for {
			m, err := stream.Recv()
			switch {
			case errors.Is(err, io.EOF) && size > 0:
				return nil
			case errors.Is(err, io.EOF):
				receiveErr = errors.New("control node sent an empty backup")
				return receiveErr
			case err != nil:
				receiveErr = client.RPCError(err)
				return receiveErr
			}
			if _, err := to.Write(m.GetData()); err != nil {
				return err
			}
			size += int64(len(m.GetData()))
		}
	})
	if err != nil {
		return 0, cmp.Or(receiveErr, fmt.Errorf("cannot write backup: %w", err))
	}
	return size, nil
}

func newRestoreCommand(s *settings) *cobra.Command {
	var yes, test bool
	var sealKey string
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore the cluster's state from a backup",
		Long: `Restore the cluster's state from a backup. The command shows what will change and asks for
confirmation, unless --yes is given.

The backup's revisions replace the current revisions, and every node switches to the restored
config. Newer revisions are lost. Nodes, contexts, tokens and the audit log are merged: a restore
never removes an audit entry, undoes a revocation or reinstates a used token. If the cluster was
rebuilt after a total loss, repeat any revocations made since the backup.

A backup that is corrupt, belongs to another cluster or has an unsupported format is rejected, and
nothing changes.

A backup made before the last "pyservectl keys rotate storage" is encrypted with an older key. Pass the
matching identity/seal.key with --seal-key; it is used only for this restore.`,
		Example: `  pyservectl restore pyserve-2026-01-31.backup
  pyservectl restore --yes pyserve-2026-01-31.backup
  pyservectl restore --seal-key saved/seal.key pyserve-2025-12-31.backup`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, timer := s.startTimer(cmd.Context())
			defer timer.end()
			return s.withAccessContext(ctx, cmd, func(c operatorv1.AccessClient) error {
				key, err := readSealKey(sealKey)
				if err != nil {
					return err
				}
				r := restoreCall{
					settings: s, timer: timer, sealKey: key, test: test,
					result: cmd.OutOrStdout(), messages: cmd.OutOrStdout(),
				}
				if s.output.Structured() {
					r.messages = cmd.ErrOrStderr()
				}
				if !yes {
					r.confirm = func() (bool, error) { return confirm(cmd.InOrStdin(), r.messages, "Restore this backup?") }
				}
				return r.restore(ctx, c, args[0])
			})
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&test, "test", false,
		"restore a copy that leaves the original cluster's nodes, DNS records and certificates alone")
	cmd.Flags().StringVar(&sealKey, "seal-key", "", "seal.key file that decrypts the backup (default: the current key)")
	return cmd
}

// maxSealKeyFile bounds the size of a seal.key file, which holds about 50 bytes per key.
const maxSealKeyFile = 4 << 10

// readSealKey reads a seal.key file, or returns nil if path is empty. The control node validates the content.
func readSealKey(path string) ([]byte, error) {
	if path == "" {
		return nil, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("--seal-key: %w", err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSealKeyFile+1))
	if err == nil && (len(data) == 0 || len(data) > maxSealKeyFile) {
		err = fmt.Errorf("%s is not a seal.key file", path)
	}
	if err != nil {
		return nil, fmt.Errorf("--seal-key: %w", err)
	}
	return data, nil
}

// pausableTimer cancels a context after --timeout, and can be paused while the operator is prompted. It is
// not safe for concurrent use.
type pausableTimer struct {
	limit time.Duration
	timer *time.Timer
	end   func()
}

// startTimer starts a timer that cancels the returned context after --timeout.
func (s *settings) startTimer(parent context.Context) (context.Context, *pausableTimer) {
	ctx, cancel := context.WithCancelCause(parent)
	late := fmt.Errorf("the control node did not respond within %s (--timeout)", s.dialer.Timeout)
	timer := time.AfterFunc(s.dialer.Timeout, func() { cancel(late) })
	return ctx, &pausableTimer{s.dialer.Timeout, timer, func() {
		timer.Stop()
		cancel(nil)
	}}
}

func (w *pausableTimer) stop() { w.timer.Stop() }

func (w *pausableTimer) restart() { w.timer.Reset(w.limit) }

type restoreCall struct {
	*settings
	timer *pausableTimer
	// sealKey is the content of --seal-key, or nil to use the current key.
	sealKey []byte
	// test makes the result a copy that leaves the original cluster alone.
	test bool
	// confirm prompts the operator, without a timeout. It is nil with --yes.
	confirm func() (bool, error)
	// result receives structured output, and messages receives human-readable text.
	result, messages io.Writer
}

func (r *restoreCall) restore(ctx context.Context, c operatorv1.AccessClient, path string) error {
	stream, err := c.Restore(ctx)
	if err != nil {
		return callError(ctx, err)
	}
	if err := sendBackup(stream, path, r.sealKey); err != nil {
		return callError(ctx, err)
	}
	response, err := stream.Recv()
	if err != nil {
		return callError(ctx, err)
	}
	plan := response.GetPlan()
	if r.test && !plan.GetCanTest() {
		return errors.Join(stream.CloseSend(), errors.New("nothing was changed: "+
			"--test requires a new control node of version 0.5.0 or later, without a config"))
	}
	printPlan(r.messages, plan)
	if sure, err := r.waitForConfirmation(); err != nil || !sure {
		return errors.Join(err, stream.CloseSend(), errNotConfirmed)
	}
	confirmation := &operatorv1.RestoreRequest{
		Message: &operatorv1.RestoreRequest_Confirmation{Confirmation: &operatorv1.RestoreConfirmation{Test: r.test}},
	}
	if err := stream.Send(confirmation); err != nil && !errors.Is(err, io.EOF) {
		return callError(ctx, err)
	}
	if response, err = stream.Recv(); err != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("%w; the restore may still have completed: see pyservectl audit", callError(ctx, err))
		}
		return client.RPCError(err)
	}
	return r.printResult(response.GetResult(), restoreWarnings(plan))
}

// waitForConfirmation prompts the operator with the timer paused, because --timeout applies only to waiting for
// the control node.
func (r *restoreCall) waitForConfirmation() (bool, error) {
	if r.confirm == nil {
		return true, nil
	}
	r.timer.stop()
	defer r.timer.restart()
	return r.confirm()
}

func (r *restoreCall) printResult(m *operatorv1.RestoreResult, warnings []string) error {
	if reason := m.GetCopyReason(); reason != "" {
		fmt.Fprintf(r.messages, "this cluster is a copy, because %s; to replace the original, "+
			"stop its control nodes and run pyservectl cluster take-over\n", reason)
	}
	if r.output.Structured() {
		return r.output.Print(r.result, map[string]any{
			"revision": m.GetRevision(), "digest": m.GetDigest(), "epoch": m.GetEpoch(), "warnings": warnings,
			"copy": m.GetCopyReason() != "",
		})
	}
	_, err := fmt.Fprintf(r.messages,
		"restored: revision %d (%s) is active, epoch %d; nodes are updating: see pyservectl status -w\n",
		m.GetRevision(), output.ShortDigest(m.GetDigest()), m.GetEpoch())
	return err
}

// callError returns the reason a call failed. It prefers the context's cause, which gRPC errors omit.
func callError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return client.RPCError(err)
}

var errNotConfirmed = errors.New("restore canceled: nothing was changed")

// sendBackup sends the file in parts and marks the last one.
func sendBackup(stream operatorv1.Access_RestoreClient, path string, sealKey []byte) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("cannot read backup: %w", err)
	}
	defer f.Close()
	r := bufio.NewReaderSize(f, backupPartSize)
	buffer := make([]byte, backupPartSize)
	for last := false; !last; {
		n, err := io.ReadFull(r, buffer)
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("cannot read backup: %w", err)
		}
		_, end := r.Peek(1)
		last = errors.Is(end, io.EOF)
		part := &operatorv1.RestorePart{Data: buffer[:n], Last: last, SealKey: sealKey}
		sealKey = nil // sent only with the first part
		err = stream.Send(&operatorv1.RestoreRequest{Message: &operatorv1.RestoreRequest_Part{Part: part}})
		if errors.Is(err, io.EOF) {
			return nil // the server closed the stream; Recv returns the reason
		}
		if err != nil {
			return client.RPCError(err)
		}
	}
	return nil
}

func printPlan(to io.Writer, p *operatorv1.RestorePlan) {
	fmt.Fprintf(to, "the backup from %s contains %s\n", p.GetCreated().AsTime().Format(time.RFC3339),
		revisionText(p.GetRevision(), p.GetDigest()))
	fmt.Fprintf(to, "it replaces %s\n", revisionText(p.GetActiveRevision(), p.GetActiveDigest()))
	if n := int(p.GetReturningCount()); n > 0 {
		names := strings.Join(p.GetReturning(), ", ")
		if more := n - len(p.GetReturning()); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		fmt.Fprintf(to, "nodes to re-register: %s\n", names)
	}
	m := p.GetMerge()
	if m.GetAuditEntries() > 0 {
		fmt.Fprintf(to, "the restore adds contexts: %d, revoked context names: %d, tokens: %d, audit entries: %d\n",
			m.GetContexts(), m.GetRevocations(), m.GetTokens(), m.GetAuditEntries())
	}
	if names := m.GetRevokedNodes(); len(names) > 0 {
		fmt.Fprintf(to, "nodes that remain revoked or removed: %s\n", strings.Join(names, ", "))
	}
	if ids := m.GetRevokedTokens(); len(ids) > 0 {
		fmt.Fprintf(to, "tokens that remain revoked or expired: %s\n", strings.Join(ids, ", "))
	}
	for _, warning := range restoreWarnings(p) {
		fmt.Fprintln(to, "warning:", warning)
	}
}

// restoreWarnings returns the plan's warnings. It never returns nil, which would be null in JSON.
func restoreWarnings(p *operatorv1.RestorePlan) []string {
	if p.GetMerge() == nil {
		return []string{
			"the control node is older than 0.3.0: it re-registers revoked nodes and ignores the backup's " +
				"contexts, revocations, tokens and audit log. Upgrade it before you restore",
		}
	}
	return append([]string{}, p.GetWarnings()...)
}

func revisionText(revision uint64, digest string) string {
	if revision == 0 {
		return "no config"
	}
	return fmt.Sprintf("revision %d (%s)", revision, output.ShortDigest(digest))
}

// confirm asks for confirmation at the terminal. Without a terminal it returns an error that names --yes.
func confirm(in io.Reader, out io.Writer, question string) (bool, error) {
	if !output.IsTerminal(in) {
		return false, errors.New("cannot prompt without a terminal: confirm with --yes")
	}
	fmt.Fprint(out, question+" Type yes: ")
	line, err := bufio.NewReader(in).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	return strings.TrimSpace(line) == "yes", nil
}
