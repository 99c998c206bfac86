package waves

import (
	"testing"
	"time"
)

func TestWavesAreNumberedConsecutively(t *testing.T) {
	for _, sizes := range [][]Size{defaultWaves.Sizes, nil, {{Number: 1}, {Number: 1}, {Number: 5}}, {{50, true}, {Number: 3}}} {
		w := Policy{Sizes: sizes, MaxWait: time.Minute}
		for nodes := 1; nodes <= 30; nodes++ {
			m := Snapshot{Members: members(nodes, 0)}
			_, announced := w.Progress(0, nodes)
			next := 1
			for d := w.Next(m); d.Action == Expand; d = w.Next(m) {
				if wave, total := w.Progress(d.Wave, nodes); [2]int{wave, total} != [2]int{next, announced} {
					t.Errorf("%v, %d nodes: got wave %d of %d, want %d of %d", sizes, nodes, wave, total, next, announced)
				}
				m = Snapshot{Wave: d.Wave, Members: members(nodes, m.count(true)+len(d.Nodes)), Elapsed: time.Minute, Verdict: NotWorse}
				next++
			}
			if next != announced {
				t.Errorf("%v, %d nodes: got %d waves, want the announced %d", sizes, nodes, next, announced)
			}
		}
	}
}
