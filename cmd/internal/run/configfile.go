package run

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/ctl/upload"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/cmd/internal/quickconfig"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// attemptFile is in the control node's directory, so that it is removed together with the history.
	attemptFile = "last-attempt.json"
	// quickFile is the config generated from --from and --to, in the data directory.
	quickFile = "from.yaml"
)

// attempt is the result of applying the config file.
type attempt struct {
	Digest   string `json:"digest"`             // see [configsource.Config.Digest]
	Error    string `json:"error,omitempty"`    // why the file was refused or rolled back
	Revision uint64 `json:"revision,omitempty"` // the active revision after the error
}

// configFile applies the config of pyserve run. It uses the operator API with the admin context, as pyservectl
// does, since the leader may be on another machine.
type configFile struct {
	options Options
	logger  *slog.Logger
	reloads chan struct{}
	latest  atomic.Pointer[attempt]            // nil until the first attempt has a result or is rolling out
	quick   atomic.Pointer[quickconfig.Config] // nil with a config file
	parsed  *model.Resources                   // the last valid config, or nil; owned by the attempt in progress
}

func newConfigFile(o Options, logger *slog.Logger) *configFile {
	if !o.Config.IsSet() {
		o.Config.Main = filepath.Join(o.DataDir, quickFile)
	}
	return &configFile{options: o, logger: logger, reloads: make(chan struct{}, 1)}
}

// reload requests an apply. It does not block.
func (f *configFile) reload() {
	select {
	case f.reloads <- struct{}{}:
	default:
	}
}

// problem returns why the file is not applied, or "". A later revision supersedes the error.
func (f *configFile) problem(served *fleetv1.Release) string {
	if a := f.latest.Load(); a != nil && served.GetRevision() <= a.Revision {
		return a.Error
	}
	return ""
}

// run applies the file if it has changed, and then after each reload, until ctx is done. It passes each result to
// done. A reload does not wait for the previous apply's watch, which the control node continues or ends.
func (f *configFile) run(ctx context.Context, served func() *fleetv1.Release, done func(error)) {
	for force := false; ctx.Err() == nil; force = true {
		stop := daemon.RunInBackground(func(ctx context.Context) { done(f.update(ctx, served, force)) })
		select {
		case <-f.reloads:
		case <-ctx.Done():
		}
		_ = stop(ctx) // cannot fail
	}
}

// load reads and validates the config, after generating it if there is no file.
func (f *configFile) load() (*configsource.Config, error) {
	o := f.options
	if len(o.Quick.From) > 0 {
		c, err := quickconfig.New(o.Quick, time.Now())
		if err != nil {
			return nil, err
		}
		if err := errors.Join(os.MkdirAll(o.DataDir, 0o700), datafile.WriteFile(o.Config.Main, c.Data)); err != nil {
			return nil, fmt.Errorf("--data-dir %s is not writable: %w", o.DataDir, err)
		}
		f.quick.Store(c)
	}
	return o.Config.LoadValid()
}

// update applies the file if force is set or the file differs from the last attempt. It reports and returns the
// reason why the file is not applied.
func (f *configFile) update(ctx context.Context, served func() *fleetv1.Release, force bool) error {
	c, err := f.load()
	if err != nil {
		// This is not an attempt: restoring the file must not undo a rollback.
		return f.fail(attempt{Revision: served().GetRevision()}, err, served)
	}
	f.parsed = c.Resources
	next := attempt{Digest: c.Digest()}
	if last := f.lastAttempt(); !force && last.Digest == next.Digest && (last.Error == "" || served() != nil) {
		f.logger.Debug("config file is unchanged since the last attempt")
		if f.latest.Store(&last); f.problem(served()) != "" {
			return f.fail(last, errors.New(last.Error), served, "retry", "send SIGHUP")
		}
		return nil
	}
	var rollout *operatorv1.RolloutStatus
	overridable := true
	result, err := f.apply(ctx, c, func(e *operatorv1.ApplyEvent) {
		switch p := e.GetProblem(); {
		case p != nil:
			message := p.GetMessage()
			if p.GetLine() > 0 {
				message = c.Locate(config.Problem{Line: int(p.GetLine()), Path: p.GetPath(), Message: message}).String()
			}
			f.logger.Warn(message)
			overridable = overridable && p.GetWarning()
		case e.GetNode().GetPhase() == operatorv1.NodePhase_NODE_PHASE_REFUSED:
			overridable = false
		case e.GetRollout() != nil:
			if rollout == nil { // it continues without this process
				f.record(next)
				f.logger.Info("config is rolling out; it is rolled back if traffic gets worse", "revision", e.GetRollout().GetRevision())
			}
			rollout = e.GetRollout()
		}
	})
	outcome := result.GetOutcome()
	switch {
	case err != nil && ctx.Err() != nil:
		return nil // superseded or stopping
	case err != nil:
		return f.fail(attempt{Revision: served().GetRevision()}, err, served, "retry", "send SIGHUP")
	case outcome == operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED:
		next.Error, next.Revision = result.GetReason(), result.GetRevision()
		var attributes []any
		if rollout != nil {
			next.Error = fmt.Sprintf("revision %d was rolled back: %s", rollout.GetRevision(), next.Error)
		} else if overridable {
			attributes = []any{"override", f.overrideCommand()}
		}
		f.record(next)
		return f.fail(next, errors.New(next.Error), served, attributes...)
	}
	f.record(next)
	switch {
	case outcome == operatorv1.ApplyOutcome_APPLY_OUTCOME_INCOMPLETE:
		f.logger.Warn("config applied with problems", "revision", result.GetRevision(), "reason", result.GetReason())
	case force || result.GetRevision() > 1:
		f.logger.Info("config "+report.Outcomes[outcome], "file", f.options.Config.String(), "revision", result.GetRevision())
	}
	return nil
}

// fail publishes an error for pyservectl status, logs it with the given attributes, and returns it.
func (f *configFile) fail(a attempt, err error, served func() *fleetv1.Release, attributes ...any) error {
	a.Error = strings.ReplaceAll(strings.Replace(err.Error(), ":\n", ": ", 1), "\n", "; ")
	f.latest.Store(&a)
	if served() != nil { // otherwise the process exits with the error
		f.logger.Error("config not applied; serving the stored config",
			append([]any{"file", f.options.Config.String(), "error", a.Error}, attributes...)...)
		systemd.NotifyStatus("Config not applied: "+a.Error, f.logger)
	}
	return err
}

func (f *configFile) attemptPath() string {
	return filepath.Join(f.options.ControlDir(), attemptFile)
}

func (f *configFile) lastAttempt() (a attempt) {
	data, err := os.ReadFile(f.attemptPath())
	if err == nil {
		_, err = datafile.Decode(data, &a, 1)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.logger.Warn("cannot read the last attempt; applying the config file", "file", f.attemptPath(), "error", err)
	}
	return a
}

func (f *configFile) record(a attempt) {
	if f.latest.Store(&a); a.Error == "" {
		systemd.NotifyStatus("Serving "+f.options.Config.String(), f.logger)
	}
	data, err := datafile.Encode(a, nil)
	if err == nil {
		err = datafile.WriteFile(f.attemptPath(), data)
	}
	if err != nil {
		f.logger.Error("cannot record the attempt; a restart will apply the config file again", "error", err)
	}
}

// apply uploads and applies a config, and passes each event to emit until the result arrives.
func (f *configFile) apply(
	ctx context.Context, c *configsource.Config, emit func(*operatorv1.ApplyEvent),
) (result *operatorv1.ApplyResult, err error) {
	options := &operatorv1.ApplyOptions{Message: "pyserve run", Strategy: strategyOf(c.Data), RequestId: make([]byte, 16)}
	rand.Read(options.RequestId) // never returns an error
	for _, p := range c.Problems {
		f.logger.Warn(p.String())
	}
	dialer := client.Dialer{ContextFile: filepath.Join(f.options.ControlDir(), control.AdminFile), Timeout: time.Minute}
	err = dialer.Retry(ctx, io.Discard, func(conn *client.Conn) error {
		for name, dir := range c.Sites.All {
			if err := upload.Site(ctx, conn.Sites(), name, dir, func() {}, io.Discard); err != nil {
				return err
			}
		}
		stream, err := upload.Config(ctx, conn, options, c.Data, c.Files)
		if err != nil {
			return err
		}
		for err == nil && result == nil {
			var event *operatorv1.ApplyEvent
			if event, err = stream.Recv(); err == nil {
				emit(event)
				result = event.GetResult()
			}
		}
		return client.RPCError(err)
	})
	return result, err
}

// strategyOf returns the strategy that a valid config names, or else safe.
func strategyOf(document []byte) operatorv1.RolloutStrategy {
	var c struct {
		Server struct{ Rollout struct{ Strategy string } }
	}
	_ = yaml.Unmarshal(document, &c) // the resources do not distinguish the default from a named strategy
	name := strings.ToUpper(cmp.Or(c.Server.Rollout.Strategy, "safe"))
	return operatorv1.RolloutStrategy(operatorv1.RolloutStrategy_value["ROLLOUT_STRATEGY_"+name])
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
	return strings.Join(append(words, "--context", shellPath(filepath.Join(f.options.ControlDir(), control.AdminFile))), " ")
}
