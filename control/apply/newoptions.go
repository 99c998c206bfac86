package apply

import (
	_ "embed"
	"fmt"
	"strings"
	"sync"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
)

// currentRelease is the release that this code becomes.
const currentRelease model.Release = 5

// clusterVersions holds the cluster version of each release since 0.3.0. The current release
// shares its predecessor's version until it adds a command, an option or config syntax.
var clusterVersions = map[model.Release]uint32{3: 9, 4: 10, 5: 11}

// releasedOptions lists the options that were added after 0.1.0, one per line, each after its [model.Release].
//
//go:embed released-options.txt
var releasedOptions string

var optionReleases = sync.OnceValue(func() map[string]model.Release {
	releases := map[string]model.Release{}
	for line := range strings.Lines(releasedOptions) {
		number, option, _ := strings.Cut(strings.TrimSpace(line), " ")
		releases[option] = model.Release(number[0] - '0')
	}
	return releases
})

// NewestOptions returns the first release that can decode a bundle, and the bundle's options that it added. The
// release is zero if it precedes 0.3.0.
func NewestOptions(b *bundle.Bundle) (newest model.Release, names []string) {
	options := b.Section(model.KindOption)
	for i := range options.Len() {
		since, released := optionReleases()[options.At(i).Name]
		if !released {
			since = currentRelease
		}
		if clusterVersions[since] == 0 || since < newest {
			continue
		}
		if since > newest {
			newest, names = since, nil
		}
		names = append(names, options.At(i).Name)
	}
	return newest, names
}

// newOptionRefusal returns a rejection reason if next requires a control node upgrade, or "" otherwise. A leader
// running an older version cannot decode such a bundle, so it could neither replace the bundle nor renew its
// certificates.
func (r *Rollouts) newOptionRefusal(next *bundle.Bundle) string {
	since, names := NewestOptions(next)
	if active := r.store.Active(); active != nil {
		if inUse, _ := NewestOptions(active.Bundle); inUse >= since {
			return "" // a downgraded control node must not block other changes
		}
	}
	return r.upgradeReason(model.Syntax{Since: since, Form: "`" + strings.Join(names, "`, `") + "`"})
}

// syntaxRefusal returns a rejection reason if an older control node could not parse a config, or "" otherwise. As
// the leader, that control node would neither redact the config's secrets nor enforce its guards.
func (r *Rollouts) syntaxRefusal(next *model.Resources, newest model.Syntax) string {
	harmless := len(next.Secrets) == 0 && next.Guards.Cluster == "" && next.Guards.MaxRemovedPercent == nil
	if newest.Since == 3 && harmless { // 0.3.0 accepted these configs
		return ""
	}
	return r.upgradeReason(newest)
}

// storedSyntaxRefusal is like syntaxRefusal, for a stored config, which may be nil.
func (r *Rollouts) storedSyntaxRefusal(c *teams.Config) string {
	if c == nil || r.store.Replica.ClusterVersion() >= clusterVersions[currentRelease] {
		return ""
	}
	return r.syntaxRefusal(c.Resources, config.SyntaxOf(c.Document))
}

// CheckRestore returns [store.ErrTooOld] if a control node could not parse the configs of a backup's revision.
func (r *Rollouts) CheckRestore(revision *store.Snapshot) error {
	decoded, err := r.revisions.decode(revision)
	if err != nil {
		return nil // a leader that cannot decode a revision redacts all of it
	}
	for _, c := range decoded.state {
		if reason := r.storedSyntaxRefusal(c); reason != "" {
			return fmt.Errorf("%w: %s", store.ErrTooOld, strings.TrimSuffix(reason, applyWithout))
		}
	}
	return nil
}

const applyWithout = ", or apply without it"

// upgradeReason names the control nodes that do not support s, or returns "" if all do.
func (r *Rollouts) upgradeReason(s model.Syntax) string {
	version := clusterVersions[s.Since]
	if r.store.Replica.ClusterVersion() >= version {
		return ""
	}
	var older []string
	for _, server := range r.store.Replica.Servers() {
		if server.CommandVersion < version {
			older = append(older, server.Name)
		}
	}
	return fmt.Sprintf("%s requires version %s on every control node: upgrade %s",
		s.Form, s.Since, strings.Join(older, ", ")) + applyWithout
}
