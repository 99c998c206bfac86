package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/identity"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type applyStream = grpc.BidiStreamingServer[operatorv1.ApplyRequest, operatorv1.ApplyEvent]

func (o *operator) Apply(stream applyStream) error {
	ctx := stream.Context()
	options, err := receiveOptions(stream)
	if err != nil {
		return err
	}
	isEditor := caller(ctx).Role.Includes(identity.RoleEditor)
	if !options.GetDryRun() && !isEditor {
		return permissionError(caller(ctx), identity.RoleEditor, operatorv1.Operator_Apply_FullMethodName)
	}

	// A planner must not make the nodes connect to addresses of its choice.
	options.NoBackendContact = options.GetDryRun() && (options.GetNoBackendContact() || !isEditor)
	return o.withDocument(stream, options,
		func(d control.Document, emit emitFunc) (*operatorv1.ApplyResult, error) {
			return o.control.Rollouts.Apply(ctx, caller(ctx).Name, d, options, emit)
		})
}

func (o *operator) Test(stream applyStream) error {
	options, err := receiveOptions(stream)
	if err != nil {
		return err
	}

	options.DryRun = true
	return o.withDocument(stream, options,
		func(d control.Document, emit emitFunc) (*operatorv1.ApplyResult, error) {
			return o.control.Rollouts.Test(stream.Context(), d, options, emit)
		})
}

func receiveOptions(stream applyStream) (*operatorv1.ApplyOptions, error) {
	first, err := stream.Recv()
	if err == nil && first.GetOptions() == nil {
		err = fmt.Errorf("first Apply message must contain the options: %w", errMalformed)
	}
	return first.GetOptions(), err
}

type emitFunc = func(*operatorv1.ApplyEvent)

// withDocument receives a config, and streams the events and result of run.
func (o *operator) withDocument(
	stream applyStream, options *operatorv1.ApplyOptions,
	run func(control.Document, emitFunc) (*operatorv1.ApplyResult, error),
) error {
	if err := checkOptions(stream.Context(), options); err != nil {
		return err
	}
	document, err := receiveDocument(func() (*operatorv1.FilePart, error) {
		m, err := stream.Recv()
		return m.GetPart(), err
	})
	if err != nil {
		return err
	}

	document.Team = teamOf(stream.Context())
	release, err := o.control.Sites.Claim(document.Team, document.Files)
	if err != nil {
		return err
	}
	defer release()
	audit.Describe(stream.Context(), "a document of %d bytes", len(document.Data))
	return streamRollout(stream, options, func(emit emitFunc) (*operatorv1.ApplyResult, error) {
		return run(document, emit)
	})
}

// streamRollout runs an apply or rollback and streams its events and result. A slow reader does not block the
// rollout.
func streamRollout(
	stream grpc.ServerStreamingServer[operatorv1.ApplyEvent], o *operatorv1.ApplyOptions,
	run func(emit func(*operatorv1.ApplyEvent)) (*operatorv1.ApplyResult, error),
) error {
	if o.GetDryRun() {
		audit.Skip(stream.Context())
	}
	events := newEventSender(stream.Context(), stream.Send)
	result, err := run(events.emit)
	if err == nil {
		audit.SetOutcome(stream.Context(), outcome(result))
		events.emit(&operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Result{Result: result}})
	}
	if unsent := events.finish(); err == nil {
		return unsent
	}
	return err
}

// outcome returns the audit trail description of an apply that created no revision.
func outcome(result *operatorv1.ApplyResult) string {
	word := strings.ToLower(strings.TrimPrefix(result.GetOutcome().String(), "APPLY_OUTCOME_"))
	return strings.TrimSuffix(word+": "+result.GetReason(), ": ")
}

func checkOptions(ctx context.Context, o *operatorv1.ApplyOptions) error {
	if len(o.GetMessage()) > maxMessage {
		return fmt.Errorf("--message exceeds %d bytes: %w", maxMessage, errTooLarge)
	}
	return checkTeamOptions(ctx, o)
}

// maxMessage is the maximum length of a revision message, in bytes.
const maxMessage = 1 << 10

func (o *operator) Diff(stream grpc.ClientStreamingServer[operatorv1.DiffRequest, operatorv1.DiffResponse]) error {
	revision := uint64(0)
	document, err := receiveDocument(func() (*operatorv1.FilePart, error) {
		m, err := stream.Recv()
		revision = max(revision, m.GetRevision())
		return m.GetPart(), err
	})
	if err != nil {
		return err
	}
	document.Team = teamOf(stream.Context())
	release, err := o.control.Sites.Claim(document.Team, document.Files)
	if err != nil {
		return err
	}
	defer release()
	response, err := o.control.Revisions.Diff(document, revision)
	if err != nil {
		return err
	}
	return stream.SendAndClose(response)
}

// Upload limits. The config file itself is at most 10 MiB; the remainder is for its certificates.
const (
	maxUpload = 32 << 20
	maxFiles  = 10_000
)

// receiveDocument reassembles a config and its files. next returns [io.EOF] after the last part. A message
// without a part is an error rather than the end of input, because a truncated config may still be valid.
func receiveDocument(next func() (*operatorv1.FilePart, error)) (control.Document, error) {
	d := control.Document{Files: map[string][]byte{}}
	for size := 0; ; {
		part, err := next()
		switch {
		case errors.Is(err, io.EOF):
			return d, nil
		case err != nil:
			return d, err
		case part == nil:
			return d, fmt.Errorf("message contains no config data: %w", errMalformed)
		}
		name, data := part.GetName(), part.GetData()
		size += len(data) + len(name)
		if _, known := d.Files[name]; size > maxUpload || name != "" && !known && len(d.Files) == maxFiles {
			return d, fmt.Errorf("config upload exceeds %d MiB or %d files: %w", maxUpload>>20,
				maxFiles, errTooLarge)
		}
		if name == "" {
			d.Data = append(d.Data, data...)
		} else {
			d.Files[name] = append(d.Files[name], data...)
		}
	}
}

func (o *operator) FindFiles(ctx context.Context, request *operatorv1.FindFilesRequest) (*operatorv1.FindFilesResponse, error) {
	owner := o.control.Revisions.Of(teamOf(ctx))
	return &operatorv1.FindFilesResponse{Names: owner.StoredFiles(request.GetNames())}, nil
}

func (o *operator) GetRollout(ctx context.Context, _ *operatorv1.GetRolloutRequest) (*operatorv1.GetRolloutResponse, error) {
	return &operatorv1.GetRolloutResponse{Rollout: o.control.Rollouts.Watches.Status(teamOf(ctx)), SupportsSafe: true}, nil
}

// mayAbort reports whether a call can abort a wave rollout. request is nil for streaming calls.
func mayAbort(method string, request any) bool {
	change, _ := request.(*operatorv1.ChangeRolloutRequest)
	return method == operatorv1.Operator_Rollback_FullMethodName ||
		change.GetAction() == operatorv1.RolloutAction_ROLLOUT_ACTION_ABORT
}

func (o *operator) ChangeRollout(
	ctx context.Context, m *operatorv1.ChangeRolloutRequest,
) (*operatorv1.ChangeRolloutResponse, error) {
	if caller(ctx).Team != "" && m.GetAction() == operatorv1.RolloutAction_ROLLOUT_ACTION_PAUSE {
		return nil, fmt.Errorf("pausing a rollout is %w, because it blocks all other config owners", teams.ErrOutsideGrant)
	}
	status, err := o.control.Rollouts.Watches.Change(ctx, caller(ctx).Name, teamOf(ctx), m.GetAction())
	if err != nil {
		return nil, err
	}
	return &operatorv1.ChangeRolloutResponse{Rollout: status}, nil
}

func (o *operator) ListRevisions(
	request *operatorv1.ListRevisionsRequest, stream grpc.ServerStreamingServer[operatorv1.ListRevisionsResponse],
) error {
	limit, team := int(request.GetLimit()), teamOf(stream.Context())
	revisions, err := o.control.Revisions.Of(team).List(limit)
	if err != nil {
		return err
	}
	for _, w := range o.control.Rollouts.Watches.List() {
		at := slices.IndexFunc(revisions, func(r *operatorv1.RevisionSummary) bool { return r.GetRevision() == w.GetRevision() })
		if at >= 0 {
			revisions[at].Watch = w.GetState()
		}
	}
	var oldest uint64
	if limit > 0 && len(revisions) == limit {
		oldest = revisions[limit-1].GetRevision()
	}
	rolledBack, err := o.control.Waves.RolledBack(oldest)
	if err != nil {
		return err
	}
	if team != "" {
		t, err := o.control.Teams.Get(team)
		if err != nil {
			return err
		}
		rolledBack = keep(rolledBack, func(r *operatorv1.RolledBackRevision) bool {
			return t.Made(r.GetRevision().GetTeam(), r.GetRevision().GetRevision())
		})
	}
	err = sendRows(revisions, func(part []*operatorv1.RevisionSummary) error {
		return stream.Send(&operatorv1.ListRevisionsResponse{Revisions: part})
	})
	if err != nil {
		return err
	}
	return sendRows(rolledBack, func(part []*operatorv1.RolledBackRevision) error {
		return stream.Send(&operatorv1.ListRevisionsResponse{RolledBack: part})
	})
}

func (o *operator) Rollback(request *operatorv1.RollbackRequest, stream grpc.ServerStreamingServer[operatorv1.ApplyEvent]) error {
	options := request.GetOptions()
	if err := checkOptions(stream.Context(), options); err != nil {
		return err
	}
	audit.Describe(stream.Context(), "back to revision %d", request.GetRevision())
	return streamRollout(stream, options, func(emit func(*operatorv1.ApplyEvent)) (*operatorv1.ApplyResult, error) {
		ctx := stream.Context()
		return o.control.Rollouts.RollbackFor(ctx, caller(ctx).Name, teamOf(ctx), request.GetRevision(), options, emit)
	})
}

func (o *operator) DiffRevisions(
	ctx context.Context, request *operatorv1.DiffRevisionsRequest,
) (*operatorv1.DiffRevisionsResponse, error) {
	changes, err := o.control.Revisions.Of(teamOf(ctx)).Compare(request.GetFrom(), request.GetTo())
	return &operatorv1.DiffRevisionsResponse{Changes: changes}, err
}

func (o *operator) GetApply(context.Context, *operatorv1.GetApplyRequest) (*operatorv1.GetApplyResponse, error) {
	return &operatorv1.GetApplyResponse{Apply: o.control.Rollouts.Progress()}, nil
}
