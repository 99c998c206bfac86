package main

import (
	"bytes"
	"encoding/json"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func TestKeyOutputOfEachStage(t *testing.T) {
	texts := keyTexts{
		uses: "gossip is encrypted with", replaces: " in gossip", pendingNodes: "nodes", pendingControls: "controls",
		away: "away", unfinished: "unfinished",
	}
	since := timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	for name, tt := range map[string]struct {
		summary keySummary
		settled bool
		want    string
	}{
		"the first key": {
			&operatorv1.GossipKeySummary{Key: "a", Stage: "settled"}, true,
			"gossip is encrypted with key a\n",
		},
		"distributed": {
			&operatorv1.GossipKeySummary{Key: "a", NewKey: "b", Stage: "install", Since: since,
				PendingControls: []string{"c1"}, PendingNodes: []string{"n1", "n2"}}, false,
			"gossip is encrypted with key a; key b is being distributed since 2026-01-02T03:04:05Z\ncontrols: " +
				"c1\nnodes: n1, n2\n",
		},
		"in use": {
			&operatorv1.GossipKeySummary{Key: "b", OldKey: "a", Stage: "use", AwayNodes: []string{"n3"}}, false,
			"key b is replacing key a in gossip\naway: n3\n",
		},
		"a control has more to do": {
			&operatorv1.SealKeySummary{Key: "b", Stage: "settled", PendingControls: []string{"c1"}}, false,
			"gossip is encrypted with key b\nunfinished: c1\n",
		},
	} {
		k := newKeyOutput(tt.summary)
		var table, raw bytes.Buffer
		if err := keyRotation(&settings{}, texts, nil, nil, nil).print(&table, k); err != nil ||
			table.String() != tt.want || k.settled() != tt.settled {
			t.Errorf("%s: %q, %v, settled %v", name, table.String(), err, k.settled())
		}
		if err := keyRotation(&settings{output: "json"}, texts, nil, nil, nil).print(&raw, k); err != nil {
			t.Error(err)
		}
		var lists map[string]any
		if err := json.Unmarshal(raw.Bytes(), &lists); err != nil {
			t.Error(err)
		}
		for _, list := range []string{"pending_nodes", "pending_controls", "away_nodes"} {
			if _, ok := lists[list].([]any); !ok {
				t.Errorf("%s: %s is %v, want a list", name, list, lists[list])
			}
		}
	}
}
