package control

import (
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const withToken = "server:\n  reverse_proxy:\n    - {path: /, port: 1, request_headers: {set: {X-Upstream: {file: token}}}}\n"

func TestSecretsAreHidden(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		served := uint64(1)
		join(t, c, &fleettest.Node{Name: "n1", HandleCommand: func(*fleetv1.NodeCommand) *fleetv1.NodeResult {
			return &fleetv1.NodeResult{
				Route: "/", Revision: served, Forward: &fleetv1.Forward{Headers: []string{"X-Upstream: first", "Accept: a"}},
			}
		}})
		files := func(token string) map[string][]byte { return map[string][]byte{"token": []byte(token)} }

		// The same value is readable when inlined in the config, so hiding it requires a new revision.
		mustApply(t, c, Document{Data: []byte(strings.Replace(withToken, "{file: token}", "first", 1))})
		result := mustApply(t, c, Document{Data: []byte(withToken), Files: files("first\n")})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, 2, "")
		if shown := documentOf(t, c, 0); string(shown) != withToken {
			t.Errorf("the document is %s", shown)
		}
		result, _ = applyConfig(t, c, Document{Data: []byte(withToken)}, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, 2, "")

		explained := func() []string {
			m, err := c.Queries.Explain(t.Context(), &operatorv1.ExplainRequest{Method: "GET", Url: "/"})
			if err != nil {
				t.Fatal(err)
			}
			return m.GetForward().GetHeaders()
		}
		served = 2
		if got := explained(); !slices.Equal(got, []string{"X-Upstream: (secret)", "Accept: a"}) {
			t.Errorf("explained: %q", got)
		}
		diff, err := c.Revisions.Diff(Document{Data: []byte(withToken), Files: files("second")}, 0)
		if err != nil || len(diff.GetChanges()) != 1 ||
			!slices.Equal(diff.GetChanges()[0].GetDetails(), []string{"request_headers: X-Upstream: (secret) changed"}) {
			t.Errorf("the difference is %v, %v", diff, err)
		}
		mustApply(t, c, Document{Data: []byte(withToken), Files: files("second")})
		if got := explained(); got[0] != "X-Upstream: (secret)" { // the node still serves the previous revision
			t.Errorf("explained by an older revision: %q", got)
		}
		served = 99
		if got := explained(); len(got) > 0 {
			t.Errorf("explained by an unknown revision: %q", got)
		}
	})
}
