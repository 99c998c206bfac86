package http1conn

import "testing"

func TestShortStaysOnALoopDelayTheNextOne(t *testing.T) {
	var s streak
	for i, c := range []struct {
		want   int
		served uint32
	}{{4, 1}, {8, minStay - 1}, {16, 0}, {32, 0}, {64, 0}, {128, 0}, {256, 0}, {256, minStay}, {4, 0}} {
		s.count(true)
		s.count(false)
		got := 0
		for ; !s.complete() && got < 1000; got++ {
			s.count(true)
		}
		if got != c.want {
			t.Errorf("stay %d began after %d suitable requests, want %d", i, got, c.want)
		}
		s.restart(c.served)
	}
}
