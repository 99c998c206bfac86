package proxy

import (
	"testing"
	"time"
)

func TestLongRequestDelaysLoginOnce(t *testing.T) {
	old := &login{since: time.Now().Add(-loginTimeout)}
	l := &Logins{list: []*login{old}}
	begun := time.Now()
	if one, _ := l.take(func(*login) bool { return true }, nil); one != nil || time.Since(begun) > loginTimeout/2 {
		t.Errorf("%v after %v", one, time.Since(begun))
	}
}
