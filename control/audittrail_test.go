package control

import (
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/access"
	"github.com/pyserve/pyserve/control/audit"
)

// trail returns the audit entries of an actor's calls.
func trail(t *testing.T, c *Control, actor string) []string {
	t.Helper()
	anchor, entries := c.Audit.Entries()
	if err := audit.Verify(anchor, entries); err != nil {
		t.Error(err)
	}
	var out []string
	for _, e := range entries {
		if e.Actor == actor {
			out = append(out, e.Method+" "+e.What+": "+e.Outcome)
		}
	}
	return out
}

func TestAuditTrailHasFirstStart(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		if got := trail(t, c, "c1"); len(got) != 2 || !strings.HasPrefix(strings.Join(got, "\n"), "Start ") {
			t.Errorf("the trail holds %v", got)
		}
	})
}

func TestAuditTrailHasEnrollmentsButNotCallersWithoutToken(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		token, stored := createToken(t, c, access.TokenRequest{Pattern: "edge-*"})
		try := func(token, name string) {
			t.Helper()
			ctx, note := audit.Begin(t.Context(), "", "", "192.0.2.1:5", "Enroll")
			_, err := c.Nodes.Enroll(ctx, token, name, requestFor(t, newKey(t)))
			if err != nil && note.Identified() {
				c.Audit.Record(ctx, note, "", err.Error())
			}
		}
		try(token, "edge-1")
		try(token, "web-1")
		try(strings.Replace(token, "psj1", "psj2", 1), "edge-2")
		try("nonsense", "edge-3")
		if got := trail(t, c, "edge-1"); len(got) != 1 || got[0] != "Enroll token "+stored.ID+": done" {
			t.Errorf("the trail holds %v", got)
		}
		if got := trail(t, c, "web-1"); len(got) != 1 || !strings.Contains(got[0], "not valid for this name") {
			t.Errorf("the trail holds %v", got)
		}
		if _, entries := c.Audit.Entries(); len(entries) != 4 { // two are from startup
			t.Errorf("the trail holds %v", entries)
		}
	})
}

func TestAuditTrailLimitsRefusedCallsOfOneCaller(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		clock := newClock()
		o := optionsFor(t.TempDir())
		o.Now = clock.Now
		c := start(t, o)
		refuse := func(who string) {
			ctx, note := audit.Begin(t.Context(), who, "viewer", "", "Apply")
			c.Audit.Record(ctx, note, who, "no")
		}
		for range 100 {
			refuse("eve")
		}
		refuse("alice")
		if got := len(trail(t, c, "eve")); got != refusalBurst {
			t.Errorf("%d entries are recorded, want %d", got, refusalBurst)
		}
		if got := len(trail(t, c, "alice")); got != 1 {
			t.Errorf("another caller has %d entries", got)
		}
		// The remaining calls share one entry, written once the caller's rate limit allows it.
		clock.advance(refusalInterval)
		testenv.Eventually(t, "the summary", func() bool { return len(trail(t, c, "eve")) == refusalBurst+1 })
		if all := trail(t, c, "eve"); !strings.Contains(all[refusalBurst], "90 refused calls, the last one: no") {
			t.Errorf("the last entry is %q", all[refusalBurst])
		}
	})
}

func TestRefusedCallsDoNotHideSuccessfulOnes(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		record := func(method, reason string) {
			ctx, note := audit.Begin(t.Context(), "eve", "admin", "", method)
			c.Audit.Record(ctx, note, "eve", reason)
		}
		for range 2 * refusalBurst {
			record("RevokeToken", "no")
		}
		record("Backup", "")
		if all := trail(t, c, "eve"); len(all) != refusalBurst+1 || all[refusalBurst] != "Backup : done" {
			t.Errorf("the trail holds %q", all)
		}
	})
}
