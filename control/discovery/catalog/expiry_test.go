package catalog

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

func TestNewLeaderWaitsForRenewals(t *testing.T) {
	member := func(expires int64) *storev1.Member {
		return &storev1.Member{Expires: timestamppb.New(time.Unix(expires, 0))}
	}
	stored := &record{list: &storev1.MemberList{Members: []*storev1.Member{member(101)}}}
	current := newTerm(time.Unix(100, 0), &snapshot{byKey: map[string]*record{"service:a": stored}})
	for _, c := range []struct {
		expires, now int64
		want         bool
	}{{50, 129, false}, {50, 130, true}, {101, 129, false}, {101, 130, true}, {102, 101, false}, {102, 102, true}} {
		if got := current.expired(member(c.expires), time.Unix(c.now, 0)); got != c.want {
			t.Errorf("expires at %d: expired(%d) = %v, want %v", c.expires, c.now, got, c.want)
		}
	}
}
