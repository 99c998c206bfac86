package problems

import (
	"testing"

	"github.com/pyserve/pyserve/config/model"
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
