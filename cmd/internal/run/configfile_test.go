package run

import (
	"log/slog"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestStrategyOfTheFile(t *testing.T) {
	for document, want := range map[string]operatorv1.RolloutStrategy{
		"server: {port: 80}":                   operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE,
		"server: {rollout: {watch: 5s}}":       operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE,
		"server: {rollout: {strategy: all}}":   operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL,
		"server: {rollout: {strategy: waves}}": operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_WAVES,
	} {
		if got := strategyOf([]byte(document)); got != want {
			t.Errorf("%s: got %v, want %v", document, got, want)
		}
	}
}

func TestLaterRevisionEndsTheFileProblem(t *testing.T) {
	f := newConfigFile(Options{}, slog.New(slog.DiscardHandler))
	f.latest.Store(&attempt{Error: "refused", Revision: 4})
	for revision, want := range map[uint64]string{3: "refused", 4: "refused", 5: ""} {
		if got := f.problem(&fleetv1.Release{Revision: revision}); got != want {
			t.Errorf("revision %d: got %q, want %q", revision, got, want)
		}
	}
}

func TestOverrideCommand(t *testing.T) {
	o := Options{Config: configsource.Source{Main: "/etc/my site.yaml", Paths: []string{"/routes"}, Vars: []string{"a=it's"}}}
	o.DataDir = "/data"
	want := `pyservectl apply --yes -f '/etc/my site.yaml' -f /routes --var 'a=it'\''s' --context /data/control/admin.yaml`
	if got := newConfigFile(o, nil).overrideCommand(); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
