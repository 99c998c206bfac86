package deploy

import (
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config/model"
)

// Option names are part of bundles, so renaming one would make older nodes reject an unchanged config.
func TestReleasedOptionsKeepTheirNames(t *testing.T) {
	for _, name := range strings.Split(strings.TrimSpace(releasedOptions), "\n") {
		if !slices.Contains(model.NewerOptions(), name) {
			t.Errorf("option %q of 0.2.0 is unknown", name)
		}
	}
}
