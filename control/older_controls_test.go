package control

import (
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// connectReleasedControl connects the follower c2, which like the old release reports no version.
func connectReleasedControl(t *testing.T, c *Control) {
	t.Helper()
	err := c.store.Membership.PutServer(t.Context(), store.Server{
		ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", GossipAddress: "127.0.0.1:3", Joined: time.Now(),
	})
	if err != nil {
		t.Fatal(err)
	}
	connectFollower(t, c)
}

func TestApplyWarnsOfControlsThatShowSecrets(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		d := apply.Document{Data: []byte(withToken), Files: map[string][]byte{"token": []byte("first")}}
		if _, s := applyConfig(t, c, d, nil); len(s.of("problem")) > 0 {
			t.Errorf("without other controls: %v", s)
		}
		connectReleasedControl(t, c)
		d.Files = map[string][]byte{"token": []byte("second")}
		if _, s := applyConfig(t, c, d, nil); len(s.of("problem")) != 1 {
			t.Errorf("with a control of the release: %v", s)
		}
	})
}

// An older control node that becomes the leader can neither apply nor roll back while the active revision
// uses a newer option.
func TestNewerOptionsWaitForTheUpgradeOfAllControls(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		withOption := func(port string) Document {
			return Document{Data: []byte("server:\n  reverse_proxy: [{path: /, host: a, port: " + port + ", rewrite_redirects: false}]\n")}
		}
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		connectReleasedControl(t, c)
		result, _ := applyConfig(t, c, withOption("1"), nil)
		if result.GetOutcome() != operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED ||
			!strings.Contains(result.GetReason(), "control node c2") || !strings.Contains(result.GetReason(), "`rewrite_redirects`") {
			t.Errorf("got %v", result)
		}
		mustApply(t, c, document(1))

		// A downgraded control node must not block changes.
		c = start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		mustApply(t, c, withOption("1"))
		connectReleasedControl(t, c)
		mustApply(t, c, withOption("2"))
	})
}

func TestACMEFallbackSettingsWaitForAllControlNodes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		d := apply.Document{
			Data: []byte("server: {reverse_proxy: [{path: /, hosts: [a.example.com]}]}\nssl:\n  enabled: true\n  acme:\n" +
				"    directory: 'http://127.0.0.1:1/a'\n    fallback: {directory: 'http://127.0.0.1:1/b', eab: {key_id: k, hmac_file: key}}\n"),
			Files: map[string][]byte{"key": []byte(strings.Repeat("A", 32))},
		}
		for version, wantRefused := range map[uint32]bool{8: true, 9: false} {
			c := start(t, optionsFor(t.TempDir()))
			join(t, c, &fleettest.Node{Name: "n1"})
			err := c.store.Membership.PutServer(t.Context(), store.Server{
				ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", Joined: time.Now(), CommandVersion: version,
			})
			if err != nil {
				t.Fatal(err)
			}
			result, _ := applyConfig(t, c, d, &operatorv1.ApplyOptions{DryRun: true})
			if got := strings.Contains(result.GetReason(), "requires version 0.3.0 on every control node: upgrade c2,"); got != wantRefused {
				t.Errorf("with a control node of cluster version %d: got %v, want refused: %v", version, result, wantRefused)
			}
		}
	})
}

func TestOnlyUnreleasedOptionsWaitForControlNodesOf020(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		err := c.store.Membership.PutServer(t.Context(), store.Server{
			ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", Joined: time.Now(), CommandVersion: 8,
		})
		if err != nil {
			t.Fatal(err)
		}
		for option, wantRefused := range map[string]bool{"priority: 1": true, "compression: true": false} {
			d := apply.Document{Data: []byte("server: {reverse_proxy: [{host: a, " + option + "}]}")}
			result, _ := applyConfig(t, c, d, &operatorv1.ApplyOptions{DryRun: true})
			if got := strings.Contains(result.GetReason(), "requires version 0.3.0"); got != wantRefused {
				t.Errorf("%s: got %v, want refused: %v", option, result, wantRefused)
			}
		}
	})
}

func TestNewSyntaxWaitsForControlNodesOf030(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		for version, wantRefused := range map[uint32]bool{9: true, 10: false} {
			c := start(t, optionsFor(t.TempDir()))
			join(t, c, &fleettest.Node{Name: "n1"})
			if err := c.Teams.Create(t.Context(), "admin", "shop", teams.Grant{Hosts: []string{"shop.test"}}); err != nil {
				t.Fatal(err)
			}
			mustApply(t, c, document(1))
			err := c.store.Membership.PutServer(t.Context(), store.Server{
				ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", Joined: time.Now(), CommandVersion: version,
			})
			if err != nil {
				t.Fatal(err)
			}
			for text, team := range map[string]string{
				"server: {reverse_proxy: [{host: a, sticky: true}]}":                           "",
				"server: {defaults: {sticky: true}, reverse_proxy: [{host: a}]}":               "",
				"server: {reverse_proxy: [{redirect: 'https://a.test/'}]}":                     "",
				"{team: shop, server: {reverse_proxy: [{hosts: [shop.test], respond: {}}]}}":   "shop",
				"server: {reverse_proxy: [{hosts: [shop.test], redirect: 'https://a.test/'}]}": "shop",
			} {
				result, _ := applyConfig(t, c, apply.Document{Data: []byte(text), Team: team}, &operatorv1.ApplyOptions{DryRun: true})
				if got := strings.Contains(result.GetReason(), "requires version 0.4.0 on every control node: upgrade c2,"); got != wantRefused {
					t.Errorf("%s with cluster version %d: got %v, want refused: %v", text, version, result, wantRefused)
				}
			}
		}
	})
}

func addControlOfVersion(t *testing.T, c *Control, version uint32) {
	t.Helper()
	err := c.store.Membership.PutServer(t.Context(), store.Server{
		ID: "c2/1", Name: "c2", RaftAddress: "127.0.0.1:1", Endpoint: "127.0.0.1:2", Joined: time.Now(), CommandVersion: version,
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestSecretsWaitForControlNodesThatCanParseTheirConfig(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		with := func(route, value string) apply.Document {
			return apply.Document{
				Data:  []byte("server: {reverse_proxy: [{" + route + ", request_headers: {set: {A: " + value + "}}}]}"),
				Files: map[string][]byte{"token": []byte("s3cr3t")},
			}
		}
		const refusal = "requires version 0.3.0 on every control node: upgrade c2,"
		mustApply(t, c, with("backends: ['a:1']", "{file: token}"))
		mustApply(t, c, document(1))
		addControlOfVersion(t, c, 8)
		for _, route := range []string{"backends: ['a:1']", "host: a, response_headers: {set: {B: {literal: b}}}", "host: a, cache: false"} {
			for value, wantRefused := range map[string]bool{"{file: token}": true, "public": false} {
				result, _ := applyConfig(t, c, with(route, value), &operatorv1.ApplyOptions{DryRun: true})
				if got := strings.Contains(result.GetReason(), refusal); got != wantRefused {
					t.Errorf("%s with %s: got %v, want refused: %v", route, value, result, wantRefused)
				}
			}
		}
		result, err := c.Rollouts.Rollback(t.Context(), "admin", 1, &operatorv1.ApplyOptions{DryRun: true}, func(*operatorv1.ApplyEvent) {})
		if !strings.Contains(result.GetReason(), refusal) {
			t.Errorf("rollback: got %v, %v; want %q", result, err, refusal)
		}
		first, err := c.store.Get(1)
		if err != nil {
			t.Fatal(err)
		}
		errorIs(t, c.Rollouts.CheckRestore(first), store.ErrTooOld)
	})
}
