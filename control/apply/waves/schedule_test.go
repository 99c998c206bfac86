package waves

import (
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestSampleIsRepeatedIfAWaveStartsDuringIt(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := sampleSchedule{interval: time.Second}
		began := time.Now()
		checkDue := func(want time.Duration) {
			t.Helper()
			if <-s.due(); time.Since(began) != want {
				t.Errorf("a look began after %s, want %s", time.Since(began), want)
			}
		}
		checkDue(0)
		s.begin()
		s.end()
		checkDue(time.Second)
		s.begin()
		s.expedite()
		if s.due() != nil {
			t.Error("two looks run at a time")
		}
		time.Sleep(100 * time.Millisecond)
		s.end()
		checkDue(1100 * time.Millisecond)
	})
}
