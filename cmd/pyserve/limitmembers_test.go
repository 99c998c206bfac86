package main

import (
	"reflect"
	"testing"
	"time"

	"github.com/pyserve/pyserve/cluster"
	"github.com/pyserve/pyserve/cluster/state"
	"github.com/pyserve/pyserve/node/upstream/concurrency"
)

func TestLimitMembers(t *testing.T) {
	all := []cluster.Member{
		{Name: "self", Role: cluster.RoleNode, State: state.Alive},
		{Name: "control", Role: cluster.RoleControl, State: state.Alive},
		{Name: "dead", Role: cluster.RoleNode, State: state.Dead},
		{Name: "left", Role: cluster.RoleNode, State: state.Left},
	}
	remembered := func() []string { return []string{"earlier"} }
	for _, c := range []struct {
		members []cluster.Member
		uptime  time.Duration
		want    concurrency.Members
	}{
		{all, 0, concurrency.Members{Live: []string{"self"}, Failed: []string{"dead"}, Complete: true}},
		{all[:1], 0, concurrency.Members{Failed: []string{"earlier"}}},
		{all[:1], aloneAfter, concurrency.Members{Failed: []string{"earlier"}, Complete: true}},
	} {
		if got := limitMembers(c.members, remembered, c.uptime); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%d members after %v: got %+v, want %+v", len(c.members), c.uptime, got, c.want)
		}
	}
}
