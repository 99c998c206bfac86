package apply

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
)

func TestShareChanges(t *testing.T) {
	parse := func(routes string) *model.Resources {
		r, problems := config.Parse([]byte("server: {reverse_proxy: ["+routes+"]}"), nil)
		if r == nil {
			t.Fatalf("%s: %v", routes, problems)
		}
		return r
	}
	const one, two = "{host: a}", "{backends: [{host: a}, {host: b}]}"
	split := func(a, b int) string {
		return fmt.Sprintf("{split: [{weight: %d, backends: [{host: a}]}, {weight: %d, backends: [{host: b}, {host: c}]}]}", a, b)
	}
	for _, tt := range []struct{ name, before, after, want string }{
		{"merged entries", one, "{host: a}, {host: b}", "/ 0.5: a:80 1→0.5 b:80 0→0.5"},
		{"backend removed", two, one, "/ 0.5: a:80 0.5→1 b:80 0.5→0"},
		{"backend replaced", one, "{host: b}", "/ 1: a:80 1→0 b:80 0→1"},
		{"weight changed", two, "{backends: [{host: a, weight: 3}, {host: b}]}", "/ 0.25: a:80 0.5→0.75 b:80 0.5→0.25"},
		{"weight 0", two, "{backends: [{host: a, weight: 0}, {host: b}]}", "/ 0.5: a:80 0.5→0 b:80 0.5→1"},
		{"split changed", split(9, 1), split(1, 1), "/ 0.4: a:80 0.9→0.5 b:80 0.05→0.25 c:80 0.05→0.25"},
		{"renamed", one, "{name: shop, backends: [{host: a}, {host: b}]}", "shop 0.5: a:80 1→0.5 b:80 0→0.5"},
		{"weights scaled", split(1, 2), split(7, 14), ""},
		{"reordered", two, "{backends: [{host: b}, {host: a}]}", ""},
		{"spare added", one, "{backends: [{host: a}, {host: b, weight: 0}]}", ""},
		{"route added", one, one + ", {path: /x, host: b}", ""},
		{"fixed response", one, "{respond: {status: 200}}", ""},
	} {
		changes, _ := shareChanges(parse(tt.before), parse(tt.after))
		var got strings.Builder
		for _, c := range changes {
			fmt.Fprintf(&got, "%s %.3g:", c.GetRoute(), c.GetMoved())
			for _, b := range c.GetBackends() {
				fmt.Fprintf(&got, " %s %.3g→%.3g", b.GetAddress(), b.GetBefore(), b.GetAfter())
			}
		}
		if got.String() != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got.String(), tt.want)
		}
	}
}
