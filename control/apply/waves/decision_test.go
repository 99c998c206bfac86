package waves

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var defaultWaves = Policy{Sizes: []Size{{Number: 1}, {10, true}, {50, true}, {100, true}}, MaxWait: 10 * time.Minute}

// members returns n serving nodes. The first new of them run the new revision.
func members(n, new int) []Member {
	out := make([]Member, n)
	for i := range out {
		out[i] = Member{Name: fmt.Sprintf("n%d", i+1), New: i < new, Health: Serving}
	}
	return out
}

func TestWavesGrowUntilAllNodesFollow(t *testing.T) {
	for nodes, want := range map[int]string{
		1: "complete", 2: "1:1 complete", 3: "1:1 3:2 complete", 4: "1:1 3:2 complete",
		20: "1:1 2:2 3:10 complete", 1000: "1:1 2:100 3:500 complete",
	} {
		m, story := Snapshot{Members: members(nodes, 0)}, []string(nil)
		for len(story) == 0 || story[len(story)-1] != "complete" {
			d := defaultWaves.Next(m)
			switch d.Action {
			case Complete:
				story = append(story, "complete")
			case Expand:
				m = Snapshot{Wave: d.Wave, Members: members(nodes, m.count(true)+len(d.Nodes)), Elapsed: time.Minute, Verdict: NotWorse}
				story = append(story, fmt.Sprintf("%d:%d", d.Wave, m.count(true)))
			default:
				t.Fatalf("%d nodes: %+v after %v", nodes, d, story)
			}
		}
		if got := strings.Join(story, " "); got != want {
			t.Errorf("%d nodes: got %s, want %s", nodes, got, want)
		}
	}
}

func TestWavesDecide(t *testing.T) {
	with := func(at int, health Health) func(*Snapshot) {
		return func(m *Snapshot) { m.Members[at].Health, m.Members[at].Note = health, "refuses it: port in use" }
	}
	for name, test := range map[string]struct {
		change func(*Snapshot)
		waves  func(*Policy)
		want   Action
		reason string
	}{
		"a worse result": {change: func(m *Snapshot) { m.Verdict, m.Finding = Worse, "route /api" },
			want: RollBack, reason: "route /api"},
		"a worse result while paused":      {change: func(m *Snapshot) { m.Paused, m.Verdict = true, Worse }, want: RollBack},
		"paused":                           {change: func(m *Snapshot) { m.Paused = true }, want: Wait, reason: "paused"},
		"a node of the wave fails":         {change: with(0, Failed), want: RollBack, reason: "node n1 refuses it: port in use"},
		"a node of the wave is gone":       {change: with(0, Reconnecting), want: Wait, reason: "node n1"},
		"another node is gone":             {change: with(5, Reconnecting), want: Wait, reason: "node n6"},
		"another node fails":               {change: with(5, Failed), want: Expand},
		"a node of the wave takes long":    {change: with(0, Updating), want: RollBack, reason: "did not serve"},
		"the node of the wave was stopped": {change: with(0, Excluded), want: Expand},
		"the wave has just begun":          {change: func(m *Snapshot) { m.Elapsed = time.Second }, want: Wait, reason: "comparing"},
		"the nodes were just told to follow": {change: func(m *Snapshot) { m.Elapsed = time.Second; with(0, Updating)(m) },
			want: Wait, reason: "node n1"},
		"a comparison takes its time": {change: func(m *Snapshot) {
			m.Verdict, m.Elapsed, m.Finding = Inconclusive, 10*time.Second, "9 requests"
		}, want: Wait, reason: "comparing the nodes; 9 requests"},
		"little traffic": {change: func(m *Snapshot) { m.Verdict, m.Finding = Inconclusive, "9 requests" },
			want: Wait, reason: "waiting up to 10m0s for more traffic, then the next wave begins; 9 requests"},
		"little traffic for long": {change: func(m *Snapshot) {
			m.Verdict, m.Elapsed, m.Finding = Inconclusive, 10*time.Minute, "9 requests"
		}, want: Expand, reason: "9 requests"},
		"little traffic for long, stop": {change: func(m *Snapshot) { m.Verdict, m.Elapsed = Inconclusive, 10*time.Minute },
			waves: func(w *Policy) { w.StopOnLowTraffic = true }, want: RollBack, reason: "within 10m0s"},
		"no node is connected": {change: func(m *Snapshot) {
			for i := range m.Members {
				m.Members[i].Health = Excluded
			}
		}, want: Wait, reason: "no node"},
	} {
		t.Run(name, func(t *testing.T) {
			w, m := defaultWaves, Snapshot{Wave: 1, Members: members(20, 1), Elapsed: 2 * time.Minute, Verdict: NotWorse}
			test.change(&m)
			if test.waves != nil {
				test.waves(&w)
			}
			if d := w.Next(m); d.Action != test.want || !strings.Contains(d.Reason, test.reason) {
				t.Errorf("got %+v, want action %d with the reason %q", d, test.want, test.reason)
			}
		})
	}
}

// TestWavesNeverWidenAfterAFailure checks the main guarantees on random states.
func TestWavesNeverWidenAfterAFailure(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := Snapshot{
			Wave: rapid.IntRange(0, 4).Draw(t, "wave"), Verdict: Verdict(rapid.IntRange(0, 2).Draw(t, "verdict")),
			Elapsed: time.Duration(rapid.IntRange(0, 700).Draw(t, "seconds")) * time.Second,
			Members: members(rapid.IntRange(0, 30).Draw(t, "nodes"), 0),
		}
		failed := false
		for i := range m.Members {
			m.Members[i].New, m.Members[i].Health = rapid.Bool().Draw(t, "new"), Health(rapid.IntRange(0, 4).Draw(t, "health"))
			failed = failed || m.Members[i].New && m.Members[i].Health == Failed
		}
		d := defaultWaves.Next(m)
		if (failed || m.Verdict == Worse) && d.Action != RollBack {
			t.Fatalf("%+v after a failure", d)
		}
		for _, name := range d.Nodes {
			if i := slices.IndexFunc(m.Members, func(n Member) bool { return n.Name == name }); m.Members[i].New ||
				m.Members[i].Health != Serving {
				t.Fatalf("%+v selects %+v", d, m.Members[i])
			}
		}
		if d.Action == Expand && (d.Wave < max(m.Wave, 1) || len(d.Nodes) == 0) {
			t.Fatalf("%+v in wave %d", d, m.Wave)
		}
	})
}
