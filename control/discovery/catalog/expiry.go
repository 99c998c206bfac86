package catalog

import (
	"time"

	"github.com/pyserve/pyserve/config/model"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// term tracks member expiry during one leadership term. Members cannot be renewed while there is no leader,
// so inherited members get a grace period.
type term struct {
	began     time.Time
	inherited map[int64]bool // set of expiry times in Unix nanoseconds; renewal changes the time
}

func newTerm(now time.Time, s *snapshot) term {
	t := term{now, map[int64]bool{}}
	for _, r := range s.byKey {
		for _, m := range r.members() {
			if m.GetExpires() != nil {
				t.inherited[m.GetExpires().AsTime().UnixNano()] = true
			}
		}
	}
	return t
}

func (t term) expired(m *storev1.Member, now time.Time) bool {
	expires := m.GetExpires().AsTime()
	if m.GetExpires() == nil || expires.After(now) {
		return false
	}
	inherited := expires.Before(t.began) || t.inherited[expires.UnixNano()]
	return !inherited || now.Sub(t.began) >= model.EmptySourceGrace
}
