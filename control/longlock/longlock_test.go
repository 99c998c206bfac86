package longlock

import (
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
)

func TestHoldersTakeTurnsInVirtualTime(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var m Mutex
		var holders sync.WaitGroup
		start := time.Now()
		for range 3 {
			holders.Go(func() {
				m.Lock()
				defer m.Unlock()
				<-time.After(time.Second)
			})
		}

		holders.Wait()
		if took := time.Since(start); took != 3*time.Second {
			t.Errorf("three holders took %s, want 3s", took)
		}
	})
}
