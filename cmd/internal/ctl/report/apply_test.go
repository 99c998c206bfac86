package report

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/ctl/outputtest"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func nodeEvent(name string, phase operatorv1.NodePhase, note string) *operatorv1.ApplyEvent {
	return &operatorv1.ApplyEvent{
		Event: &operatorv1.ApplyEvent_Node{Node: &operatorv1.NodeProgress{Name: name, Phase: phase, Note: note}},
	}
}

const (
	offered   = operatorv1.NodePhase_NODE_PHASE_OFFERED
	prepared  = operatorv1.NodePhase_NODE_PHASE_PREPARED
	committed = operatorv1.NodePhase_NODE_PHASE_COMMITTED
	refused   = operatorv1.NodePhase_NODE_PHASE_REFUSED
	away      = operatorv1.NodePhase_NODE_PHASE_AWAY
	timedOut  = operatorv1.NodePhase_NODE_PHASE_TIMED_OUT
	skipped   = operatorv1.NodePhase_NODE_PHASE_SKIPPED
)

func TestApplyOutput(t *testing.T) {
	change := func(action operatorv1.ChangeAction, name string, details ...string) *operatorv1.ApplyEvent {
		return &operatorv1.ApplyEvent{
			Event: &operatorv1.ApplyEvent_Change{
				Change: &operatorv1.Change{Action: action, Kind: "route", Name: name, Details: details},
			},
		}
	}
	digest := strings.Repeat("ab", 32)
	for name, tt := range map[string]struct {
		events   []*operatorv1.ApplyEvent
		outcome  operatorv1.ApplyOutcome
		reason   string
		out, err string
		no       bool
	}{
		"applied": {
			[]*operatorv1.ApplyEvent{
				change(1, "/a"), change(2, "/b", "backends: + x:1"), change(3, "/c"),
				nodeEvent("n1", offered, ""), nodeEvent("n2", offered, ""), nodeEvent("n1", prepared, ""),
				nodeEvent("n2", prepared, ""), nodeEvent("n1", committed, ""), nodeEvent("n2", committed, ""),
			}, 1, "",
			"+ route /a created\n~ route /b changed\n    backends: + x:1\n- route /c removed\nnode n1: " +
				"serving\nnode n2: serving\napplied: revision 4 (abababababab), served by 2 nodes\n", "", false,
		},
		"one node disconnected": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", committed, ""), nodeEvent("n2", away, "its connection ended")}, 1, "",
			"node n1: serving\nnode n2: away: its connection ended\napplied: revision 4 (abababababab), served by " +
				"1 node; these nodes are disconnected and will update when they reconnect: n2\n", "", false,
		},
		"no node": {
			nil, 1, "", "applied: revision 4 (abababababab), no node is connected; nodes will update when they " +
				"connect\n", "", false,
		},
		"unchanged, no node involved": {
			nil, 2, "revision 4 is active already", "unchanged: revision 4 is active already\n", "", false,
		},
		"unchanged after a rollback": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", committed, "")}, 2, "revision 4 is active already",
			"node n1: serving\nunchanged: revision 4 is active already, served by 1 node\n", "", false,
		},
		"unchanged": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", committed, "")}, 2, "",
			"node n1: serving\nunchanged: revision 4 (abababababab), served by 1 node\n", "", false,
		},
		"refused": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", refused, "server.port: in\nuse")}, 3,
			"node n1 refuses it: server.port: in use",
			"node n1: refused: server.port: in use\n", "refused, nothing was changed: node n1 refuses it: " +
				"server.port: in use; revision 4 (abababababab) is active\n", true,
		},
		"one of two nodes refuses": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", prepared, ""), nodeEvent("n2", refused, "port in use")},
			3, "node n2 refuses it: port in use",
			"node n2: refused: port in use\n",
			"refused, nothing was changed: node n2 refuses it: port in use; revision 4 (abababababab) is " +
				"active\nto apply the config to the remaining nodes, add --skip n2\n", true,
		},
		"one node is skipped": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", committed, ""), nodeEvent("n2", skipped, "port in use"),
				nodeEvent("n3", away, "")}, 1, "",
			"node n1: serving\nnode n2: skipped: port in use\nnode n3: away\napplied: revision 4 (abababababab), " +
				"served by 1 node, but not by n2, n3\n", "", false,
		},
		"no node is connected": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", away, "")}, 1, "",
			"node n1: away\napplied: revision 4 (abababababab), no node is connected; these nodes will update when " +
				"they reconnect: n1\n", "", false,
		},
		"every connected node is skipped": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", skipped, "")}, 4, "every connected node is skipped", "node n1: skipped\n",
			"incomplete: revision 4 (abababababab) is stored, but no node serves it: every connected node is skipped\n", true,
		},
		"incomplete": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", timedOut, "late")}, 4, "node n1 late",
			"node n1: timed out: late\n", "incomplete: revision 4 (abababababab) is stored, but not every " +
				"connected node serves it: node n1 late\n", true,
		},
		"dry run": {
			[]*operatorv1.ApplyEvent{nodeEvent("n1", prepared, "")}, 5, "",
			"dry run: config accepted by 1 node; nothing was changed, revision 4 (abababababab) is active\n", "", false,
		},
		"detached": {nil, 6, "", "stored: revision 4 (abababababab); nodes are updating: see pyservectl status -w\n", "", false},
		"warning": {
			[]*operatorv1.ApplyEvent{{Event: &operatorv1.ApplyEvent_Problem{Problem: &operatorv1.Problem{Line: 3,
				Path: "http", Message: "is not used", Warning: true}}}}, 6, "",
			"stored: revision 4 (abababababab); nodes are updating: see pyservectl status -w\n", "config.yaml:3: ", false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			var out, errs bytes.Buffer
			v := newApplyView(&out, &errs, "config.yaml", false)
			for _, e := range tt.events {
				v.handle(e)
			}
			f := output.Format("table")
			err := applyResult(f, v, &operatorv1.ApplyResult{Outcome: tt.outcome, Revision: 4, Digest: digest, Reason: tt.reason})
			if out.String() != tt.out || !strings.HasPrefix(errs.String(), tt.err) || tt.err == "" &&
				errs.Len() > 0 || errors.Is(err, ErrNegative) != tt.no {
				t.Errorf("printed\n%s\nand\n%s\nwith %v", out.String(), errs.String(), err)
			}
		})
	}
}

// printChanges returns the output of an apply that creates many routes and removes one.
func printChanges(created int, all bool) string {
	var out bytes.Buffer
	v := newApplyView(&out, io.Discard, "f", false)
	v.changes.all = all
	for i := range created + 1 {
		action := operatorv1.ChangeAction_CHANGE_ACTION_CREATED
		if i == created {
			action = operatorv1.ChangeAction_CHANGE_ACTION_REMOVED
		}
		v.handle(&operatorv1.ApplyEvent{
			Event: &operatorv1.ApplyEvent_Change{Change: &operatorv1.Change{Action: action, Kind: "route", Name: "/x"}},
		})
	}
	v.handle(nodeEvent("n1", committed, ""))
	v.finish(&operatorv1.ApplyResult{Outcome: 1, Revision: 1, Digest: "d"})
	return out.String()
}

// Thousands of created routes must not hide a removal.
func TestLongChangeListIsSummarized(t *testing.T) {
	out := printChanges(MaxListedChanges, false)
	want := fmt.Sprintf("- route /x removed\nnot shown: %d routes created; use -o wide to list all\nnode n1: serving\n",
		MaxListedChanges-maxChangesPerAction)
	if strings.Count(out, "route /x created") != maxChangesPerAction || strings.Count(out, want) != 1 {
		t.Errorf("printed\n%s", out)
	}
	if out := printChanges(MaxListedChanges, true); strings.Count(out, "route /x") != MaxListedChanges+1 ||
		strings.Contains(out, "not shown") {
		t.Errorf("printed\n%s", out)
	}
}

func TestShortChangeListIsComplete(t *testing.T) {
	out := printChanges(MaxListedChanges-1, false)
	if strings.Count(out, "route /x created\n") != MaxListedChanges-1 ||
		!strings.Contains(out, "- route /x removed\nnode n1: serving\n") || strings.Contains(out, "not shown") {
		t.Errorf("printed\n%s", out)
	}
}

// brokenStream fails after one change.
type brokenStream struct{ sent bool }

func (b *brokenStream) Recv() (*operatorv1.ApplyEvent, error) {
	if b.sent {
		return nil, io.ErrUnexpectedEOF
	}
	b.sent = true
	return &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Change{Change: &operatorv1.Change{
		Action: operatorv1.ChangeAction_CHANGE_ACTION_CREATED, Kind: "route", Name: "/x",
	}}}, nil
}

func TestBrokenApplyPrintsItsChanges(t *testing.T) {
	var out bytes.Buffer
	err := FollowApply(t.Context(), "table", &brokenStream{}, newApplyView(&out, io.Discard, "f", false))
	if err == nil || out.String() != "+ route /x created\n" {
		t.Errorf("printed %q, %v", out.String(), err)
	}
}

func TestApplyRefusedBeforeFirstRevision(t *testing.T) {
	var out, errs bytes.Buffer
	newApplyView(&out, &errs, "f", false).finish(&operatorv1.ApplyResult{Outcome: 3, Reason: "no"})
	if want := "refused, nothing was changed: no; no config is active\n"; errs.String() != want {
		t.Errorf("printed %q", errs.String())
	}
}

func TestApplyJSON(t *testing.T) {
	var out, errs bytes.Buffer
	v := newApplyView(&out, &errs, "f", true)
	v.handle(nodeEvent("n1", offered, ""))
	v.handle(nodeEvent("n1", committed, ""))
	if err := applyResult("json", v, &operatorv1.ApplyResult{Outcome: 1, Revision: 1, Digest: "d"}); err != nil {
		t.Fatal(err)
	}
	if keys := outputtest.KeysOf(t, out.Bytes()); !slices.Equal(keys, []string{"outcome", "revision",
		"digest", "reason", "problems", "changes", "opens", "nodes", "name", "phase", "note"}) || errs.Len() > 0 {
		t.Errorf("the keys are %v; %s", keys, errs.String())
	}
	var got applyOutput
	if err := json.Unmarshal(out.Bytes(), &got); err != nil || got.Outcome != "applied" || len(got.Nodes) != 1 ||
		got.Nodes[0].Phase != "serving" || got.Problems == nil || got.Changes == nil {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestApplyRedrawsNodesOnTerminal(t *testing.T) {
	var out bytes.Buffer
	v := newApplyView(terminal.Fixed(&out, 20), io.Discard, "f", false)
	v.live = true
	v.handle(nodeEvent("n1", offered, ""))
	v.handle(nodeEvent("n2", offered, "two rows"))
	v.handle(nodeEvent("n1", committed, ""))

	const erase, n2 = "\x1b[1A\r\x1b[2K", "node n2: offered:\n  two rows\n"
	want := "node n1: offered\n" +
		erase + "node n1: offered\n" + n2 +
		erase + erase + erase + "node n1: serving\n" + n2
	if out.String() != want {
		t.Errorf("drew %q", out.String())
	}
}

func TestApplyInWavesExplainsProgress(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var out bytes.Buffer
		v := newApplyView(&out, io.Discard, "f", false)
		m := &operatorv1.RolloutStatus{Revision: 2, State: "running", Wave: 1, Waves: 4, New: 1, Old: 2, Reason: "comparing"}
		for range 35 {
			v.rollout(m)
			m.Reason = "too little traffic yet"
			time.Sleep(time.Second)
		}
		v.rollout(&operatorv1.RolloutStatus{
			Revision: 2, State: "done", Wave: 4, Waves: 4, New: 3, Reason: "9 requests are too few to compare any route",
		})
		want := "running: wave 1 of 4, 1 of 3 nodes serve revision 2; comparing\nrunning: wave 1 of 4, 1 of 3 " +
			"nodes serve revision 2; too little traffic yet\n" +
			"done: revision 2 has completed all waves; 9 requests are too few to compare any route\n"
		if out.String() != want {
			t.Errorf("printed %q", out.String())
		}
	})
}

func TestApplyInWaves(t *testing.T) {
	progress := func(state string, wave, serving uint32, reason string) *operatorv1.ApplyEvent {
		return &operatorv1.ApplyEvent{Event: &operatorv1.ApplyEvent_Rollout{Rollout: &operatorv1.RolloutStatus{
			Revision: 8, State: state, Wave: wave, Waves: 4, New: serving, Old: 20 - serving, Reason: reason,
		}}}
	}
	run := func(quiet bool, format string) (string, string) {
		var out, errs bytes.Buffer
		v, unlimited := newApplyView(&out, &errs, "f", quiet), 0
		v.onWaves = func() { unlimited++ }
		v.handle(progress("running", 1, 0, "waiting for node n1"))
		v.handle(progress("running", 1, 1, "comparing the nodes"))
		v.handle(progress("running", 2, 2, ""))
		v.handle(progress("rolled_back", 2, 0, "route /api: 100% failed"))
		err := applyResult(output.Format(format), v, &operatorv1.ApplyResult{
			Outcome: operatorv1.ApplyOutcome_APPLY_OUTCOME_REFUSED, Revision: 7, Digest: "0123456789abcdef",
			Reason: "route /api: 100% failed",
		})
		if !errors.Is(err, ErrNegative) || unlimited != 1 {
			t.Errorf("the error is %v; the timeout was ended %d times", err, unlimited)
		}
		return out.String(), errs.String()
	}
	out, errs := run(false, "table")
	if want := "running: wave 1 of 4, 0 of 20 nodes serve revision 8; waiting for node n1\nrunning: wave 2 of 4, 2 " +
		"of 20 nodes serve revision 8\n"; out != want {
		t.Errorf("printed %q", out)
	}
	if want := "rolled back: revision 8: route /api: 100% failed; revision 7 (0123456789ab) is active\n"; errs != want {
		t.Errorf("printed %q", errs)
	}
	out, _ = run(true, "json")
	for _, want := range []string{`"outcome": "rolled_back"`, `"revision": 7`, `"state": "rolled_back"`, `"old": 20`} {
		if !strings.Contains(out, want) {
			t.Errorf("the JSON lacks %s:\n%s", want, out)
		}
	}
}
