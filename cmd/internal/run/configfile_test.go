package run

import (
	"os"
	"testing"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/config"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestStrategyOfTheFile(t *testing.T) {
	for rollout, want := range map[string]operatorv1.RolloutStrategy{
		"":                            operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE,
		"rollout: {watch: 5s},":       operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_SAFE,
		"rollout: {strategy: all},":   operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_ALL,
		"rollout: {strategy: waves},": operatorv1.RolloutStrategy_ROLLOUT_STRATEGY_WAVES,
	} {
		resources, problems := config.Parse([]byte("server: {"+rollout+" reverse_proxy: [{port: 3000}]}"), os.ReadFile)
		if resources == nil {
			t.Fatalf("%s: %v", rollout, problems)
		}
		if got := strategyOf(resources); got != want {
			t.Errorf("%s: got %v, want %v", rollout, got, want)
		}
	}
}

func TestNeedsApply(t *testing.T) {
	file := attempt{Digest: "a"}
	refused := attempt{Digest: "a", Error: "harm", Revision: 2}
	portInUse := attempt{Digest: "a", Error: "in use", Revision: 2, Transient: true}
	flags := attempt{Digest: "a", Flags: "f"}
	renewed := attempt{Digest: "b", Flags: "f"}
	flagsRefused := attempt{Digest: "a", Flags: "f", Error: "harm", Revision: 2}
	otherFailed := attempt{
		Digest: "b", Flags: "g", PreviousFlags: "f", Error: "in use", Revision: 2, Transient: true,
	}
	second, third := activeConfig{revision: 2}, activeConfig{revision: 3}

	for _, c := range []struct {
		name          string
		last, next    attempt
		active        activeConfig
		start, reload bool
	}{
		{"unchanged file", file, file, third, false, true},
		{"edited file", file, attempt{Digest: "b"}, third, true, true},
		{"new store", file, file, activeConfig{}, true, true},
		{"refused file", refused, file, second, false, true},
		{"fault of the machine", portInUse, file, second, true, true},
		{"fault of the machine, then an apply", portInUse, file, third, false, true},
		{"flags, then an apply", flags, flags, third, false, false},
		{"renewed certificate", flags, renewed, activeConfig{revision: 1, flags: "f"}, true, true},
		{"renewed certificate after an apply", flags, renewed, third, false, false},
		{"changed flags after an apply", flags, attempt{Digest: "b", Flags: "g"}, third, true, true},
		{"refused flags", flagsRefused, flags, second, false, true},
		{"refused flags, then an apply", flagsRefused, flags, third, false, false},
		{"original flags after failed ones", otherFailed, flags, second, false, false},
		{"failed flags again", otherFailed, attempt{Digest: "b", Flags: "g"}, second, true, true},
		{"flags after a file", attempt{Digest: "b"}, flags, third, true, true},
	} {
		if got := needsApply(c.last, c.next, c.active, false); got != c.start {
			t.Errorf("%s: applied at startup = %v, want %v", c.name, got, c.start)
		}
		if got := needsApply(c.last, c.next, c.active, true); got != c.reload {
			t.Errorf("%s: applied on a reload = %v, want %v", c.name, got, c.reload)
		}
	}
}

func TestOverrideCommand(t *testing.T) {
	o := Options{
		Config: configsource.Source{Main: "/etc/my site.yaml", Paths: []string{"/routes"},
			Vars: []string{"a=it's"}},
	}
	o.DataDir = "/data"
	want := `pyservectl apply --yes -f '/etc/my site.yaml' -f /routes --var 'a=it'\''s' --context /data/control/admin.yaml`
	if got := newConfigFile(o, nil).overrideCommand(); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}
