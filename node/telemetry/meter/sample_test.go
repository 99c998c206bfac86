package meter

import (
	"fmt"
	"testing"
	"time"
)

func TestSample(t *testing.T) {
	s, err := NewSet(Options{Shards: 2})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 10 {
		r := s.Route(fmt.Sprintf("/%d", i))
		for range i {
			r.Ended(uint32(i), 200+100*(i%4), 2*time.Millisecond, 3, 5)
		}
	}
	all, busiest, used := s.Sample(2, Busiest)
	if used != 9 || all.Requests != 45 || all.ClientErrors != 2+6 || all.Errors != 3+7 ||
		all.Received != 45*3 || all.Sent != 45*5 || all.Buckets[1] != 45 {
		t.Errorf("%d used, all %+v", used, all)
	}
	if len(busiest) != 2 || busiest[0].Route != "/9" || busiest[0].Requests != 9 || busiest[1].Route != "/8" {
		t.Errorf("the busiest are %+v", busiest)
	}
	if len(Bounds()) != len(all.Buckets)-1 {
		t.Error("the numbers of bounds and buckets do not match")
	}
	if _, none, _ := s.Sample(0, Busiest); len(none) != 0 {
		t.Errorf("Sample(0) returned %+v", none)
	}
}

func TestRecentSampleHasTheRoutesThatMatterNow(t *testing.T) {
	s := newSet(t, Options{Shards: 1})
	serve := func(route string, requests, status int) {
		for range requests {
			s.Route(route).Ended(0, status, time.Millisecond, 0, 0)
		}
	}
	serve("/busy for years", 10_000, 200)
	serve("/failed long ago", 100, 500)
	s.Sample(1, Recent)
	serve("/busy for years", 5, 200)
	serve("/new", 10, 200)
	serve("/broken", 2, 500)
	_, recent, used := s.Sample(2, Recent)
	if len(recent) != 2 || recent[0].Route != "/broken" || recent[1].Route != "/new" || used != 4 {
		t.Errorf("%d used, selected %+v", used, recent)
	}
	if _, busiest, _ := s.Sample(1, Busiest); busiest[0].Route != "/busy for years" {
		t.Errorf("the busiest is %+v", busiest)
	}
}
