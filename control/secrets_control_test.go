package control

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/apply"
	"github.com/pyserve/pyserve/control/audit"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

const withRecords = "server:\n  dns: {names: [a.example.com], rfc2136: {server: ns1, zone: example.com, key: edge, " +
	"secret_file: tsig.key}}\n  reverse_proxy:\n    - {path: /, port: 1}\n"

func tsigSecret(fill byte) string {
	return base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{fill}, 32))
}

func tsigFile(fill byte) map[string][]byte {
	return map[string][]byte{"tsig.key": []byte(tsigSecret(fill))}
}

// storedSecrets returns the contents of the stored secrets and, for each unused one, the last revision that
// may need it.
func storedSecrets(t *testing.T, c *Control) map[string]uint64 {
	t.Helper()
	out := map[string]uint64{}
	for _, e := range c.store.Entries("secret/") {
		m := &storev1.Secret{}
		if err := proto.Unmarshal(e.Value, m); err != nil {
			t.Fatal(err)
		}
		out[string(m.GetContent())] = m.GetLastRevision()
	}
	return out
}

func TestSecretOfControlsIsKeptAndHidden(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		n := &fleettest.Node{Name: "n1"}
		join(t, c, n)
		secret := tsigSecret(1)
		document := apply.Document{Data: []byte(withRecords), Files: tsigFile(1)}
		result, _ := applyConfig(t, c, document, &operatorv1.ApplyOptions{DryRun: true})
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_DRY_RUN, 0, "")
		if stored := storedSecrets(t, c); len(stored) > 0 {
			t.Errorf("a dry run has stored %v", stored)
		}

		ctx, _ := audit.Begin(t.Context(), "alice", "admin", "192.0.2.1:5", "Apply")
		var shown strings.Builder
		if _, err := c.Rollouts.Apply(ctx, "alice", document, nil, func(e *operatorv1.ApplyEvent) {
			shown.WriteString(e.String())
		}); err != nil {
			t.Fatal(err)
		}
		checkRevision(t, c, 1, n)
		if got := trail(t, c, "alice"); len(got) != 1 || !strings.HasPrefix(got[0], "Apply revision 1,") {
			t.Errorf("the audit trail has %v", got)
		}
		if stored := storedSecrets(t, c); len(stored) != 1 || stored[secret] != 0 {
			t.Errorf("stored are %v", stored)
		}
		for r := range c.store.Active().Bundle.All() {
			shown.Write(r.Body)
		}
		shown.Write(documentOf(t, c, 0))
		diff, err := c.Revisions.Diff(Document{Data: []byte(withRecords), Files: tsigFile(2)}, 0)
		if err != nil || len(diff.GetChanges()) != 1 {
			t.Errorf("the difference is %v, %v", diff, err)
		}
		events, _ := c.Journal.Recent(100)
		fmt.Fprint(&shown, diff, events, trail(t, c, "alice"))
		if strings.Contains(shown.String(), secret) || strings.Contains(shown.String(), tsigSecret(2)) {
			t.Errorf("the secret is shown: %s", shown.String())
		}

		// The config applies without the file.
		if held := c.Revisions.StoredFiles([]string{"tsig.key"}); len(held) != 1 {
			t.Errorf("held are %v", held)
		}
		result, _ = applyConfig(t, c, Document{Data: []byte(withRecords)}, nil)
		checkOutcome(t, result, operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED, 1, "")
	})
}

func TestSecretIsKeptWhileTheHistoryMayNeedIt(t *testing.T) {
	t.Parallel()
	testenv.Bubble(t, func(t *testing.T) {
		c := start(t, optionsFor(t.TempDir()))
		join(t, c, &fleettest.Node{Name: "n1"})
		first, second := tsigSecret(1), tsigSecret(2)
		mustApply(t, c, Document{Data: []byte(withRecords), Files: tsigFile(1)})
		mustApply(t, c, Document{Data: []byte(withRecords), Files: tsigFile(2)})
		if stored := storedSecrets(t, c); len(stored) != 2 || stored[first] != 2 || stored[second] != 0 {
			t.Errorf("after a change, stored are %v", stored)
		}
		if _, err := c.Rollouts.Rollback(t.Context(), "admin", 1, nil, func(*operatorv1.ApplyEvent) {}); err != nil {
			t.Fatal(err)
		}
		if stored := storedSecrets(t, c); len(stored) != 2 || stored[first] != 0 || stored[second] != 3 {
			t.Errorf("after a rollback, stored are %v", stored)
		}
		resources, err := c.Revisions.Resources(c.store.Active())
		if err != nil || len(resources.ControlSecrets) != 1 {
			t.Errorf("the active revision has %d secrets, %v", len(resources.ControlSecrets), err)
		}
		for i := range store.MaxFullRevisions {
			if stored := storedSecrets(t, c); len(stored) != 2 {
				t.Fatalf("at revision %d, stored are %v", 3+i, stored)
			}
			mustApply(t, c, document(i+1))
		}
		mustApply(t, c, document(1))
		if stored := storedSecrets(t, c); len(stored) != 0 {
			t.Errorf("when the history no longer needs them, stored are %v", stored)
		}
	})
}
