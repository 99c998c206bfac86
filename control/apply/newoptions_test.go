package apply

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
)

// Option names are part of bundles, so renaming one would make older nodes reject an unchanged config.
func TestReleasedOptionsKeepTheirNames(t *testing.T) {
	for name, release := range optionReleases() {
		if !slices.Contains(model.NewerOptions(), name) {
			t.Errorf("option %q of %s is unknown", name, release)
		}
	}
}

func TestCurrentReleaseIsTheNextOne(t *testing.T) {
	releases := testenv.Releases(t)
	latest := releases[len(releases)-1].Version
	if !strings.HasPrefix(latest, fmt.Sprintf("0.%d.", currentRelease-1)) {
		t.Errorf("currentRelease = %s, want the release after %s", currentRelease, latest)
	}
	if got := clusterVersions[currentRelease]; got != store.CommandVersion {
		t.Errorf("clusterVersions[%d] = %d, want %d", currentRelease, got, store.CommandVersion)
	}
}

// The leader recognizes an older control node only by its cluster version. Without a new version,
// it would accept a config that the previous release cannot parse.
func TestUnreleasedOptionsHaveANewClusterVersion(t *testing.T) {
	if clusterVersions[currentRelease] > clusterVersions[currentRelease-1] {
		return
	}

	const fix = "raise store.CommandVersion and clusterVersions"
	for _, name := range model.NewerOptions() {
		if _, released := optionReleases()[name]; !released {
			t.Errorf("option %q is not in released-options.txt: %s", name, fix)
		}
	}
	for _, example := range docstest.Configs(t) {
		if s := config.SyntaxOf([]byte(example)); s.Since >= currentRelease {
			t.Errorf("%s is new in %s: %s", s.Form, s.Since, fix)
		}
	}
}
