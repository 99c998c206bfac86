package source

import (
	"testing"

	"github.com/pyserve/pyserve/config"
)

const oneRoute = "server: {reverse_proxy: [{host: a}]}\n"

func TestTeamOfJoinedFiles(t *testing.T) {
	tree{
		"main":     "include: [shop]\n" + oneRoute,
		"same":     "include: [shop]\nteam: shop\n" + oneRoute,
		"other":    "include: [shop]\nteam: blog\n" + oneRoute,
		"cluster":  "include: [shop]\nserver: {port: 80}\n",
		"variable": "variables: {TEAM: shop}\nteam: ${TEAM}\n" + oneRoute,
		"json":     `{"team": "shop", "server": {"reverse_proxy": [{"host": "a"}]}}`,
		"unset":    "team:\n" + oneRoute,
		"shop":     "\uFEFFteam: shop\r\nserver: {reverse_proxy: [{path: /shop, host: a}]}\r\n",
	}.enter(t)
	for _, path := range []string{"main", "same", "variable", "json", "shop"} {
		c, resources := mustParse(t, Options{}, path)
		if team, _ := config.TeamOf(c.Data); team != "shop" || resources.Guards.Team != "shop" {
			t.Errorf("%s: got the teams %q and %q, want shop", path, team, resources.Guards.Team)
		}
	}
	for path, want := range map[string]string{
		"other":   "shop:1: team: is also set at other:2",
		"cluster": "cluster:2: server.port: is reserved for the cluster's config: the config of team shop (shop:1) may",
		"unset":   "unset:1: team: missing value",
	} {
		_, _, problems := parse(t, Options{}, path)
		checkProblems(t, problems, want)
	}
}
