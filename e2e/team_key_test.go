package e2e

import (
	"net/http"
	"testing"
)

func TestTeamKey(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1")
	client := newClient(t, nil, false)
	c.mustApply("server:\n  reverse_proxy:\n    - {hosts: [www.test], respond: {status: 200}}\n")
	shop, blog := c.addTeam("shop"), c.addTeam("blog")
	file := c.write("shop.yaml", "team: shop\nserver: {reverse_proxy: [{name: web, hosts: [shop.test], redirect: https://a.test/}]}")
	for _, command := range []string{"apply", "plan", "diff"} {
		c.ctl(command, file, "--team", "blog").expect(t, 1, "shop.yaml:1: team: the config belongs to team shop")
		blog(command, file).expect(t, 2, "belongs to team blog")
	}
	c.ctl("diff", file).expect(t, 1, "shop/web")
	c.ctl("apply", file).must(t, 0, "shop/web")
	shop("apply", file).expect(t, 0, "unchanged")
	if got := get(t, client, "http://"+c.node("n1").listen+"/", "Host", "www.test").status; got != http.StatusOK {
		t.Errorf("the cluster's route: got %d, want 200", got)
	}
	for _, args := range [][]string{{"up", file}, {"node", "--config", file}} {
		r := runToEnd(t, command{name: "pyserve", program: programs.pyserve, args: args, dir: t.TempDir()}, "")
		r.expect(t, 2, "belongs to team shop: apply it to a cluster")
	}
}
