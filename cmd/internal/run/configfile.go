package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	"github.com/pyserve/pyserve/cmd/internal/quickconfig"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/datafile"
	"github.com/pyserve/pyserve/control"
)

// quickFile is the config generated from --from and --to, in the data directory.
const quickFile = "from.yaml"

// configFile decides when the config of pyserve run is applied, and keeps the result.
type configFile struct {
	options  Options
	logger   *slog.Logger
	node     *Node // set before run is called
	signals  chan struct{}
	requests chan *request
	// previousFlags is the fingerprint of the config that the previous process generated, or "".
	previousFlags string

	loaded atomic.Pointer[configsource.Config] // the last valid config, or nil
	quick  atomic.Pointer[quickconfig.Config]  // nil with a config file
	status atomic.Pointer[fileStatus]          // nil until the first attempt has a result or is rolling out

	mu         sync.Mutex // guards the fields below
	last       attempt    // as on disk
	failure    attempt    // zero unless the latest start or reload has failed
	comparison comparison
}

// request asks for the config to be applied.
type request struct {
	ReloadOptions
	startup        bool
	stdout, stderr io.Writer
	// result receives the error for pyserve reload. Its capacity is 1, and only the first value counts.
	result chan error
}

// unattended returns a request whose output is discarded.
func unattended(startup bool) *request {
	return &request{startup: startup, stdout: io.Discard, stderr: io.Discard, result: make(chan error, 1)}
}

func (r *request) respond(err error) {
	select {
	case r.result <- err:
	default:
	}
}

// refuse prints the reason, and responds with the exit code of a refused apply.
func (r *request) refuse(reason error) {
	fmt.Fprintln(r.stderr, "refused:", reason)
	r.respond(report.ErrNegative)
}

func newConfigFile(o Options, logger *slog.Logger) *configFile {
	f := &configFile{options: o, logger: logger, signals: make(chan struct{}, 1), requests: make(chan *request)}
	if !o.Config.IsSet() {
		f.options.Config.Main = filepath.Join(o.DataDir, quickFile)
		if data, err := os.ReadFile(f.options.Config.Main); err == nil {
			f.previousFlags = quickconfig.Fingerprint(data)
		}
	}
	return f
}

func (f *configFile) isGenerated() bool { return len(f.options.Quick.From) > 0 }

// reload requests an apply. It does not block.
func (f *configFile) reload() {
	select {
	case f.signals <- struct{}{}:
	default:
	}
}

// run handles the start and each reload, until ctx is done. It passes each result to done. A reload waits for
// the previous apply, but not for its waves or its watch.
func (f *configFile) run(ctx context.Context, c *control.Control, done func(error)) {
	var running sync.WaitGroup
	defer running.Wait()
	f.readLastAttempt()
	running.Go(func() { f.monitor(ctx, c) })

	for r := unattended(true); ; {
		settled := make(chan struct{})
		settle := sync.OnceFunc(func() { close(settled) })
		current := r
		running.Go(func() {
			err := f.update(ctx, c, current, settle)
			settle()
			done(err)
		})
		<-settled

		select {
		case r = <-f.requests:
		case <-f.signals:
			r = unattended(false)
		case <-ctx.Done():
			return
		}
	}
}

func (f *configFile) readLastAttempt() {
	last, err := loadAttempt(f.options.ControlDir())
	if err != nil {
		f.logger.Warn("ignoring the record of the last attempt", "file", attemptFile, "error", err)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = last
	if last.Time.IsZero() && last.Flags == "" && f.previousFlags != "" { // release 0.4.0 records no flags
		last.Flags = f.previousFlags
		f.record(last)
	}
}

// load reads and validates the config, after generating it if there is no file.
func (f *configFile) load() (*configsource.Config, error) {
	o := f.options
	if f.isGenerated() {
		c, err := quickconfig.New(o.Quick, time.Now())
		if err != nil {
			return nil, err
		}
		if err := errors.Join(os.MkdirAll(o.DataDir, 0o700),
			datafile.WriteFile(o.Config.Main, c.Data)); err != nil {
			return nil, fmt.Errorf("--data-dir %s is not writable: %w", o.DataDir, err)
		}
		f.quick.Store(c)
	}

	c, err := o.Config.LoadValid()
	if err == nil {
		f.loaded.Store(c)
	}
	return c, err
}

// newAttempt returns the attempt that follows the last one. The caller holds mu.
func (f *configFile) newAttempt(c *configsource.Config) attempt {
	a := attempt{
		Digest: c.Digest(), PreviousFlags: f.last.appliedFlags(), Time: time.Now().UTC().Truncate(time.Second),
	}
	if f.isGenerated() {
		a.Flags = quickconfig.Fingerprint(c.Data)
	}
	return a
}

// activeOf returns the active revision. If the cluster's config cannot be read, flags matches no flags.
func activeOf(c *control.Control) activeConfig {
	var active activeConfig
	if newest := c.Revisions.List(1); len(newest) > 0 {
		active.revision, active.digest = newest[0].GetRevision(), newest[0].GetDigest()
	}
	if document, _, _, err := c.Revisions.Document(0); err == nil {
		active.flags = quickconfig.Fingerprint(document)
	}
	return active
}

// update handles one request, and returns the reason why the file is not applied. It calls settle if the
// rollout continues in the background.
func (f *configFile) update(ctx context.Context, c *control.Control, r *request, settle func()) error {
	active := activeOf(c)
	loaded, err := f.load()
	if err == nil && !r.Yes {
		if err = f.checkStore(loaded, active.revision); err != nil {
			f.fail(c, attempt{Revision: active.revision}, err)
			r.refuse(err)
			return err
		}
	}
	if err != nil {
		// This is not an attempt: restoring the file must not undo a rollback.
		f.fail(c, attempt{Revision: active.revision}, err)
		if invalid, ok := errors.AsType[*configsource.InvalidError](err); ok {
			report.PrintProblems(r.stderr, f.options.Config.String(), report.LocalProblems(invalid.Problems...))
			r.respond(report.ErrNegative)
		}
		r.respond(err)
		return err
	}

	f.mu.Lock()
	last, next := f.last, f.newAttempt(loaded)
	f.mu.Unlock()

	// Without a record, an unchanged config looks like a changed one. Only the reload of a file is explicit.
	unrecorded := last.Digest == "" && last.Flags == "" && active.revision > 0
	if unrecorded && !r.Yes && (r.startup || f.isGenerated()) {
		if err := f.checkOpenings(loaded); err != nil {
			f.logger.Warn("config not applied, since there is no record of the last attempt", "reason", err)
			f.setFailure(c, attempt{})
			r.refuse(fmt.Errorf("%w; to apply it, run %s --yes", err, f.reloadCommand()))
			return nil
		}
	}

	if needsApply(last, next, active, !r.startup) {
		a := &application{file: f, control: c, request: r, config: loaded, attempt: next, settle: settle}
		return a.run(ctx)
	}

	if f.isGenerated() && next.Flags != last.Flags && next.Flags == last.appliedFlags() {
		// The flags of the failed attempt are no longer in use.
		f.mu.Lock()
		f.record(next)
		f.mu.Unlock()
	} else if last.failing(active.revision) {
		when := "an earlier attempt"
		if !last.Time.IsZero() {
			when = "the attempt at " + last.Time.Format(time.RFC3339)
		}
		err := fmt.Errorf("unchanged since %s, which failed: %s", when, last.Error)
		f.fail(c, last, err, "retry", f.reloadCommand())
		return err
	}

	f.logger.Debug("config file is unchanged since the last attempt")
	f.setFailure(c, attempt{})
	if !r.startup {
		f.logger.Info("--from and --to are unchanged; keeping the config that was applied later")
		fmt.Fprintf(r.stdout, "unchanged: --from and --to have not changed, so revision %d stays active\n",
			active.revision)
	}
	r.respond(nil)
	return nil
}

// checkStore returns an error if the store is new or behind the node, and the config opens a route. In that
// case, only the node has the access rules of a later apply.
func (f *configFile) checkStore(c *configsource.Config, active uint64) error {
	release, _ := f.node.Agent.Served()
	if release.GetRevision() <= active {
		return nil
	}
	if err := f.checkOpenings(c); err != nil {
		return fmt.Errorf("the store is new or older than the node's config, and %w; "+
			"restore a backup, or run %s --yes", err, f.reloadCommand())
	}
	return nil
}

// checkOpenings returns an error if the config admits requests that the node rejects.
func (f *configFile) checkOpenings(c *configsource.Config) error {
	_, served := f.node.Agent.Served()
	if served == nil {
		return nil
	}
	next, err := bundle.Encode(c.Resources)
	if err != nil {
		return err
	}

	for _, opening := range bundle.Openings(served, next) {
		return fmt.Errorf("the config opens route %s (%s)", opening.Route, opening.Reason)
	}
	return nil
}

// summary returns the message of err on one line.
func summary(err error) string {
	return strings.ReplaceAll(strings.Replace(err.Error(), ":\n", ": ", 1), "\n", "; ")
}

// fail publishes an error for pyservectl status, and logs it with the given attributes.
func (f *configFile) fail(c *control.Control, a attempt, err error, attributes ...any) {
	a.Error = summary(err)
	f.setFailure(c, a)
	if f.node.Applied() != nil { // otherwise the process exits with the error
		f.logger.Error("config not applied; serving the stored config",
			append([]any{"file", f.options.Config.String(), "error", a.Error}, attributes...)...)
	}
}

func (f *configFile) setFailure(c *control.Control, a attempt) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failure = a
	f.publish(c, f.loaded.Load())
}

// record stores an attempt. The caller holds mu.
func (f *configFile) record(a attempt) {
	f.last = a
	if err := a.save(f.options.ControlDir()); err != nil {
		f.logger.Error("cannot record the attempt; a restart will apply the config file again", "error", err)
	}
}

func (f *configFile) reloadCommand() string {
	if filepath.Clean(f.options.DataDir) == "data" {
		return "pyserve reload"
	}
	return "pyserve reload --data-dir " + shellPath(f.options.DataDir)
}
