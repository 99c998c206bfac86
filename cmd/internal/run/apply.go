package run

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// errInterrupted is the result of a reload during a shutdown or an upgrade.
var errInterrupted = errors.New("the control node is stopping; run pyservectl status to check the active revision")

// application is one apply of the config. It uses the operator API with the admin context, as pyservectl does,
// since the leader may be on another machine.
type application struct {
	file    *configFile
	control *control.Control
	request *request
	config  *configsource.Config
	attempt attempt
	settle  func() // lets the next reload begin

	stream     report.ApplyStream
	rollout    *operatorv1.RolloutStatus // nil until waves or a watch begin
	result     *operatorv1.ApplyResult
	invalid    bool // the control node has found an error in the config
	nodeFailed bool
}

// run applies the config, responds to the request, and returns the reason why the config is not applied.
func (a *application) run(ctx context.Context) error {
	for _, p := range a.config.Problems {
		a.file.logger.Warn(p.String())
	}
	err := a.send(ctx)
	if a.result != nil {
		defer a.request.respond(err)
		return a.finish()
	}

	switch {
	case ctx.Err() != nil:
		a.request.respond(errInterrupted)
		return nil
	case a.rollout != nil:
		a.file.logger.Warn("cannot follow the rollout; see pyservectl rollout status", "error", err)
		a.request.respond(err)
		return nil
	}

	a.attempt.Revision, a.attempt.Transient = activeOf(a.control).revision, true
	a.fail(err, "retry", a.file.reloadCommand())
	if errors.Is(err, upload.ErrRefused) {
		a.request.refuse(err)
	}
	a.request.respond(err)
	return err
}

// send uploads the config, and prints its progress as pyservectl apply does.
func (a *application) send(ctx context.Context) error {
	r, c := a.request, a.config
	options := &operatorv1.ApplyOptions{
		Message: "pyserve run", Strategy: strategyOf(c.Resources), RequestId: make([]byte, 16),
		AllowRemovals: r.Yes, AcceptHarm: r.Yes,
	}
	rand.Read(options.RequestId) // never returns an error

	view := report.NewApplyView("", r.stdout, r.stderr, c.Name, nil)
	view.CannotSkip = true
	view.SetSource(c.Config)
	view.SetCluster(a.control.ClusterName.Get())

	admin := filepath.Join(a.file.options.ControlDir(), control.AdminFile)
	dialer := client.Dialer{ContextFile: admin, Timeout: time.Minute}
	return dialer.Retry(ctx, r.stderr, func(conn *client.Conn) (err error) {
		view.Restart()
		for name, dir := range c.Sites.All {
			if err := upload.Site(ctx, conn.Sites(), name, dir, func() {}, r.stderr); err != nil {
				return err
			}
		}
		if a.stream, err = upload.Config(ctx, conn, options, c.Data, c.Files); err != nil {
			return err
		}
		if err := report.FollowApply(ctx, "", a, view); err != nil || a.result != nil {
			return err
		}

		r.respond(nil) // the client has detached
		for err == nil && a.result == nil {
			_, err = a.receive()
		}
		return client.RPCError(err)
	})
}

// Recv implements [report.ApplyStream]. With --detach, it ends the client's stream when waves or a watch begin.
// Unlike ApplyOptions.Detach, this waits until the nodes serve the config, and lets the process log a rollback.
func (a *application) Recv() (*operatorv1.ApplyEvent, error) {
	if !a.request.Detach || a.rollout == nil {
		return a.receive()
	}

	active := activeOf(a.control)
	result := &operatorv1.ApplyResult{
		Outcome: operatorv1.ApplyOutcome_APPLY_OUTCOME_DETACHED, Revision: active.revision,
		Digest: active.digest,
	}
	if a.rollout.GetWatch() {
		result.Outcome = operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED
	}
	return &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Result{Result: result}}, nil
}

// receive returns the control node's next event, after logging it.
func (a *application) receive() (*operatorv1.ApplyEvent, error) {
	event, err := a.stream.Recv()
	switch e := event.GetEvent().(type) {
	case *operatorv1.ApplyEvent_Problem:
		p := e.Problem
		message := p.GetMessage()
		if p.GetLine() > 0 {
			message = a.config.Locate(config.Problem{Line: int(p.GetLine()), Path: p.GetPath(),
				Message: message}).String()
		}
		a.file.logger.Warn(message)
		a.invalid = a.invalid || !p.GetWarning()
	case *operatorv1.ApplyEvent_Node:
		switch e.Node.GetPhase() {
		case operatorv1.NodePhase_NODE_PHASE_REFUSED, operatorv1.NodePhase_NODE_PHASE_TIMED_OUT:
			a.nodeFailed = true
		}
	case *operatorv1.ApplyEvent_Rollout:
		if a.rollout == nil { // it continues without this process
			a.succeed()
			a.file.logger.Info("config is rolling out; it is rolled back if traffic gets worse",
				"revision", e.Rollout.GetRevision())
			a.settle()
		}
		a.rollout = e.Rollout
	case *operatorv1.ApplyEvent_Result:
		a.result = e.Result
	}
	return event, err
}

// finish records and logs the result, and returns the reason for a refusal.
func (a *application) finish() error {
	f, outcome := a.file, a.result.GetOutcome()
	if outcome == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED {
		return a.refused()
	}
	if a.rollout == nil {
		a.succeed()
	}

	revision := a.result.GetRevision()
	switch {
	case outcome == operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE:
		f.logger.Warn("config applied with problems", "revision", revision, "reason", a.result.GetReason())
	case !a.request.startup || revision > 1:
		f.logger.Info("config "+report.Outcomes[outcome], "file", f.options.Config.String(), "revision",
			revision)
	}
	return nil
}

func (a *application) refused() error {
	a.attempt.Revision = a.result.GetRevision()
	if a.rollout != nil {
		err := fmt.Errorf("revision %d was rolled back: %s", a.rollout.GetRevision(), a.result.GetReason())
		a.fail(err)
		return err
	}

	a.attempt.Transient = a.nodeFailed || a.result.GetBackendUnreachable()
	err := errors.New(a.result.GetReason())
	if a.invalid || a.nodeFailed {
		a.fail(err)
	} else {
		a.fail(err, "override", a.file.overrideCommand())
	}
	return err
}

func (a *application) succeed() {
	a.record()
	a.file.setFailure(a.control, attempt{})
}

func (a *application) fail(err error, attributes ...any) {
	a.attempt.Error = summary(err)
	if a.record() {
		a.file.fail(a.control, a.attempt, err, attributes...)
	}
}

// record stores the attempt. It returns false if another config has been attempted since the rollout began.
func (a *application) record() bool {
	f := a.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if a.rollout != nil && f.last.Digest != a.attempt.Digest {
		f.logger.Warn("an earlier config was not applied", "error", a.attempt.Error)
		return false
	}
	f.record(a.attempt)
	return true
}

// strategyOf returns the strategy that a config names, or else safe.
func strategyOf(r *model.Resources) operatorv1.RolloutStrategy {
	name := "ROLLOUT_STRATEGY_" + strings.ToUpper(cmp.Or(r.Guards.Strategy, model.RolloutSafe))
	return operatorv1.RolloutStrategy(operatorv1.RolloutStrategy_value[name])
}

// overrideCommand returns the command that applies the file despite a refusal, from any directory.
func (f *configFile) overrideCommand() string {
	c := f.options.Config
	words := []string{"pyservectl apply --yes"}
	for _, path := range c.AllPaths() {
		if len(c.AllPaths()) > 1 {
			words = append(words, "-f")
		}
		words = append(words, shellPath(path))
	}
	for _, path := range configsource.NonEmpty(c.VarFiles...) {
		words = append(words, "--var-file", shellPath(path))
	}
	for _, assignment := range configsource.NonEmpty(c.Vars...) {
		words = append(words, "--var", shellWord(assignment))
	}
	return strings.Join(append(words, "--context",
		shellPath(filepath.Join(f.options.ControlDir(), control.AdminFile))), " ")
}
