package report

import (
	"context"
	"errors"
	"io"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// applyOutput is the JSON output of apply and rollback.
type applyOutput struct {
	Outcome  string `json:"outcome"`
	Revision uint64 `json:"revision"`
	Digest   string `json:"digest"`
	Reason   string `json:"reason"`
	// PredictedHarm is set if --yes would override the refusal.
	PredictedHarm bool           `json:"predicted_harm,omitempty"`
	Problems      []Problem      `json:"problems"`
	Changes       []Change       `json:"changes"`
	Opens         []Opening      `json:"opens"`
	Nodes         []NodeProgress `json:"nodes"`
	Rollout       *rolloutOutput `json:"rollout,omitempty"`
	Cluster       string         `json:"cluster,omitempty"`

	Assertions []assertionResult `json:"assertions,omitempty"`
}

type NodeProgress struct {
	Name  string `json:"name"`
	Phase string `json:"phase"`
	Note  string `json:"note"`
}

// ApplyStream is the response stream of Apply and Rollback: events, then one result.
type ApplyStream interface {
	Recv() (*operatorv1.ApplyEvent, error)
}

// FollowApply prints events until the result arrives. The result determines the exit code.
func FollowApply(ctx context.Context, f output.Format, stream ApplyStream, v *ApplyView) error {
	defer v.changes.end() // flush even if the stream fails
	for {
		event, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return errors.New("control node closed the stream without a result")
		}
		if ctx.Err() != nil {
			if v.result.Rollout != nil {
				return errors.New("interrupted; the rollout continues: see pyservectl rollout status, or stop it " +
					"with pyservectl rollout abort")
			}
			return errors.New("interrupted; run pyservectl status to check the active revision")
		}
		if err != nil {
			return client.RPCError(err)
		}
		if result := event.GetResult(); result != nil {
			return applyResult(f, v, result)
		}
		v.handle(event)
	}
}

// Outcomes maps apply outcomes to their JSON values.
var Outcomes = map[operatorv1.ApplyOutcome]string{
	operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED:    "applied",
	operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:  "unchanged",
	operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED:    "refused",
	operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE: "incomplete",
	operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN:    "dry-run",
	operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED:   "detached",
}

func applyResult(f output.Format, v *ApplyView, r *operatorv1.ApplyResult) error {
	no := r.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED ||
		r.GetOutcome() == operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE
	if f.Structured() {
		v.result.Outcome, v.result.Revision, v.result.Digest, v.result.Reason = v.outcome(r), r.GetRevision(),
			r.GetDigest(), r.GetReason()
		v.result.PredictedHarm = r.GetPredictedHarm()
		v.result.Opens = openingsOf(v.result.Problems)
		if err := f.Print(v.out, v.result); err != nil {
			return err
		}
	} else {
		v.finish(r)
	}
	if no {
		return ErrNegative
	}
	return nil
}
