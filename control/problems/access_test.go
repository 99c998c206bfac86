package problems

import (
	"testing"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestExpiredCRL(t *testing.T) {
	s := newSimulation(t)
	rules := []*resourcev1.ClientAuthRule{{}, {CrlExpires: s.Now.Unix() + 3600}}
	s.Config = &model.Resources{Listener: &resourcev1.Listener{ClientAuthRules: rules}}
	s.run(1)
	s.want()
	rules[1].CrlExpires -= 7200
	s.run(1)
	s.want("certificate ssl.client_auth[1].crl_file")
}

func TestLoginFailing(t *testing.T) {
	for results, failing := range map[string]bool{ // oldest first; x is a failure
		"xxx": true, "......xxx": true, "x.xx.": true, "xx": false, "..x.x": false, "xxxx..": false, "xxx.....": false,
	} {
		s := newSimulation(t)
		for i, result := range results {
			login := &fleetv1.Login{Route: "wiki", Time: int64(i)}
			if result == 'x' {
				login.Failure = "invalid_client"
			}
			s.Logins = append([]*fleetv1.Login{login}, s.Logins...) // nodes report in any order
		}
		t.Log(results)
		s.run(1)
		if failing {
			s.want("login_failing wiki")
		} else {
			s.want()
		}
	}
}
