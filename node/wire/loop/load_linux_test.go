package loop

import (
	"log/slog"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/node/wire/batch"
	"github.com/pyserve/pyserve/node/wire/batch/batchtest"
)

func TestSurplus(t *testing.T) {
	for _, c := range []struct {
		tasks  []int
		usable int
		want   []int
	}{
		{[]int{1, 0}, 2, []int{0, 0}},
		{[]int{2, 0}, 2, []int{1, 0}},
		{[]int{110, 90}, 2, []int{0, 0}},
		{[]int{150, 50}, 2, []int{50, 0}},
		{[]int{30, 30, 0}, 3, []int{10, 10, 0}},
		{[]int{10, 10}, 1, []int{0, 10}},
		{[]int{3, 4}, 0, []int{3, 4}},
	} {
		if got := surplus(c.tasks, c.usable); !slices.Equal(got, c.want) {
			t.Errorf("surplus(%v, %d) = %v, want %v", c.tasks, c.usable, got, c.want)
		}
	}
}

func TestDemandFollowsTheSizeOfRounds(t *testing.T) {
	var m loadMeter
	var now totals
	sample := func(rounds, perRound uint64, residents int, canBatch bool, want demand) {
		t.Helper()
		now = totals{now.wakeups + rounds*perRound, now.rounds + rounds, residents}
		if m.update(now, canBatch); m.demand != want {
			t.Fatalf("%d rounds of %d with %d tasks: got demand %d, want %d", rounds, perRound, residents, m.demand, want)
		}
	}
	rest := func(want int) {
		t.Helper()
		got := 0
		for ; m.demand == low; got++ {
			m.update(now, true)
		}
		if got != want {
			t.Errorf("rested for %d checks, want %d", got, want)
		}
	}
	sample(sampleRounds-1, 9, 0, true, unknown) // too few rounds
	sample(1, 9, 0, true, high)
	sample(sampleRounds, 1, 100, true, high) // connections are arriving
	for _, checks := range []int{minRest, 2 * minRest, 4 * minRest, maxRest, maxRest} {
		sample(sampleRounds, 2, 100, true, low)
		rest(checks)
	}
	sample(sampleRounds, 3, 100, true, high)
	sample(sampleRounds, 9, 100, false, low)
	rest(minRest)
}

func TestGateClosesWhileManyTasksLeave(t *testing.T) {
	var g Gate
	for _, c := range []struct{ leavesEvery, least, most int }{
		{1, 1, 100}, {10, 9000, 10000}, {2, 1, 1000}, {100, 9000, 10000},
	} {
		admitted := 0
		for range 10000 {
			if g.admit() {
				admitted++
				g.record(admitted%c.leavesEvery != 0)
			}
		}
		if admitted < c.least || admitted > c.most {
			t.Errorf("one in %d tasks leaves: %d of 10000 admitted, want %d to %d", c.leavesEvery, admitted, c.least, c.most)
		}
	}
}

func TestModes(t *testing.T) {
	if New(Options{Mode: batch.Off, Batcher: batchtest.Always(t)}) != nil {
		t.Error("got loops although they are off")
	}
	if New(Options{Mode: batch.Auto}) != nil {
		t.Error("got loops without batching")
	}
	set := New(Options{Mode: batch.Auto, Batcher: batchtest.Always(t), Logger: slog.Default()})
	defer set.Close()
	if set.Go(new(Gate), func(*Task) {}) {
		t.Error("Go started a task without load")
	}
}
