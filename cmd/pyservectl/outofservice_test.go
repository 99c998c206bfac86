package main

import (
	"strings"
	"testing"
)

func TestMaintenanceNeedsARoute(t *testing.T) {
	for _, flags := range [][]string{{"--for", "1h"}, {"--allow", "10.0.0.1"}} {
		if _, _, err := run(t, "", append([]string{"maintenance"}, flags...)...); err == nil ||
			!strings.Contains(err.Error(), "a route is required") {
			t.Errorf("%v without a route: %v", flags, err)
		}
	}
}
