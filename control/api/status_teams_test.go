package api

import (
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/control/problems"
	"github.com/pyserve/pyserve/control/teams"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestTeamSeesOnlyItsOwnIncidents(t *testing.T) {
	const secret = "other/secret"
	all := []*problems.Finding{
		{Kind: problems.RouteDown, Subject: secret, Routes: []string{secret}, Title: secret},
		{Kind: problems.RouteDown, Subject: "a/web", Routes: []string{"a/web"}, Title: "own route"},
		{Kind: problems.Endpoint, Subject: "x:1", Routes: []string{"a/web", secret}, Title: "shared endpoint"},
		{Kind: problems.Deploying, Subject: secret, Service: secret, Title: secret},
		{Kind: problems.Deploying, Subject: "a/web", Service: "a/web", Title: "own deploy"},
		{
			Kind: problems.Rollout, Revision: 7, Title: "another watch", Detail: secret, Evidence: secret,
			Advice: secret, Command: secret, Versions: []*operatorv1.VersionTraffic{{Name: secret}},
		},
	}
	list := problems.List(ownFindings(teams.Team{Name: "a"}, all, 0), 20)
	if strings.Contains(list.String(), secret) {
		t.Errorf("the list mentions %s: %v", secret, list)
	}

	var got []string
	for _, incident := range list.GetIncidents() {
		got = append(got, incident.GetTitle())
	}
	if want := []string{"shared endpoint", "own deploy", "another watch"}; !slices.Equal(got, want) {
		t.Errorf("incidents = %q, want %q", got, want)
	}
}

func TestTeamGetsNoCommandForTheClustersRevision(t *testing.T) {
	const undo = "pyservectl rollback 1"
	for revision, wantUndo := range map[uint64]bool{0: true, 5: true, 6: false, 7: true} {
		f := &problems.Finding{
			Revision: revision, Change: "to undo that", Undo: undo,
			Message: "failing; to undo that: " + undo, Detail: "to undo that: " + undo,
		}
		findings := []*problems.Finding{f}
		removeForeignUndo(findings, []*operatorv1.RevisionSummary{{Revision: 5}}, 7)

		list := problems.List(findings, 20)
		if strings.Contains(list.String(), undo) != wantUndo || !strings.HasPrefix(f.GetMessage(), "failing; ") {
			t.Errorf("revision %d: got %v, want the command: %v", revision, list, wantUndo)
		}
	}
}
