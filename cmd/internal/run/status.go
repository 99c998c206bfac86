package run

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/daemon/systemd"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// monitorInterval is the pause between checks for a new revision.
	monitorInterval = 250 * time.Millisecond
	// The file is read again after minReadPause, or after readPause times the duration of the last read, which
	// bounds the cost of large sites.
	minReadPause = 2 * time.Second
	readPause    = 200
)

// fileStatus tells why the config file is not what the cluster serves. At most one field is set.
type fileStatus struct{ problem, notice string }

// comparison caches the notice for a config and a revision.
type comparison struct {
	config   *configsource.Config // nil if the file cannot be loaded
	digest   string
	revision uint64
	notice   string
}

// report implements [agent.Options.ConfigFile].
func (f *configFile) report() (problem, notice string) {
	if s := f.status.Load(); s != nil {
		return s.problem, s.notice
	}
	return "", ""
}

// monitor keeps the status current until ctx is done. It never applies the file.
func (f *configFile) monitor(ctx context.Context, c *control.Control) {
	nextRead := time.Now().Add(minReadPause)
	for backoff.Sleep(ctx, monitorInterval) == nil {
		status := f.status.Load()
		if status == nil {
			continue
		}

		f.mu.Lock()
		compared := f.comparison
		f.mu.Unlock()
		config, began := compared.config, time.Now()
		if due := began.After(nextRead); !due && compared.revision == activeRevision(c) {
			continue
		}
		if f.canReread() {
			config, _ = f.options.Config.LoadValid() // a reload reports the error
		}
		nextRead = time.Now().Add(max(minReadPause, readPause*time.Since(began)))

		f.mu.Lock()
		if f.comparison == compared { // otherwise a reload has read the file meanwhile
			f.publish(c, config)
		}
		f.mu.Unlock()
	}
}

// canReread reports whether the config may have changed, and is safe to read again, unlike a pipe.
func (f *configFile) canReread() bool {
	source := f.options.Config
	return !f.isGenerated() && !slices.ContainsFunc(append(source.AllPaths(), source.VarFiles...),
		func(path string) bool {
			info, err := os.Stat(path)
			return err == nil && !info.IsDir() && !info.Mode().IsRegular()
		})
}

func activeRevision(c *control.Control) uint64 {
	if newest := c.Revisions.List(1); len(newest) > 0 {
		return newest[0].GetRevision()
	}
	return 0
}

// publish updates the status for a config, which is nil if it cannot be loaded. The caller holds mu.
func (f *configFile) publish(c *control.Control, config *configsource.Config) {
	next := comparison{config: config, revision: activeRevision(c), notice: f.comparison.notice}
	if config != nil {
		next.digest = config.Digest()
	}
	changed := f.status.Load() == nil || next.digest != f.comparison.digest ||
		next.revision != f.comparison.revision
	if changed {
		next.notice = f.describeDifference(c, config, next.revision)
	}
	f.comparison = next

	status, line := fileStatus{notice: next.notice}, "Serving "+f.options.Config.String()
	switch {
	case f.failure.failing(next.revision):
		status, line = fileStatus{problem: f.failure.Error}, "Config not applied: "+f.failure.Error
	case next.notice != "":
		line = next.notice
	case next.digest != f.last.Digest && !f.isGenerated():
		f.record(f.newAttempt(config)) // applied with pyservectl, so reverting the edit is a change
	}

	if old := f.status.Swap(&status); old == nil || *old != status {
		f.node.Agent.ReportStatus()
		systemd.NotifyStatus(line, f.logger)
	}
}

// describeDifference returns the notice for a config, or "" if it equals the cluster's active config.
func (f *configFile) describeDifference(
	c *control.Control, config *configsource.Config, revision uint64,
) string {
	source := f.options.Config.String()
	if config == nil {
		return fmt.Sprintf("%s differs from revision %d, and is invalid or unreadable; for details, run %s",
			source, revision, f.reloadCommand())
	}

	diff, err := c.Revisions.Diff(control.Document{Data: config.Data, Files: config.Files}, 0)
	equal := len(diff.GetChanges()) == 0
	for _, p := range diff.GetProblems() {
		equal = equal && p.GetWarning()
	}
	switch {
	case err != nil:
		return fmt.Sprintf("cannot compare %s with revision %d: %v", source, revision, err)
	case equal:
		return ""
	case f.isGenerated() && hasOldCertificate(c, diff.GetChanges()):
		return fmt.Sprintf("revision %d differs from the config of --from and --to, and lacks the renewed "+
			"self-signed certificate; to serve it, apply your own config file again", revision)
	case f.isGenerated():
		return fmt.Sprintf("the config of --from and --to differs from revision %d; to discard the later changes, "+
			"including any access rules, run pyservectl apply %s", revision, shellPath(source))
	}
	return fmt.Sprintf("%s differs from revision %d; to apply it, run %s", source, revision, f.reloadCommand())
}

// hasOldCertificate reports whether the active config uses a self-signed certificate of --from, and the changes
// replace a certificate.
func hasOldCertificate(c *control.Control, changes []*operatorv1.Change) bool {
	document, _, _, _ := c.Revisions.Document(0) // Diff has read the revision
	if !bytes.Contains(document, []byte("self-signed/")) {
		return false
	}
	return slices.ContainsFunc(changes, func(change *operatorv1.Change) bool {
		return change.GetKind() == string(model.KindCertificate)
	})
}
