package run

import (
	"slices"
	"testing"

	"github.com/pyserve/pyserve/config/model"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestRouteWithoutHostsIsListedByItsCertificates(t *testing.T) {
	r := &model.Resources{
		ACME:   &resourcev1.Acme{Hosts: []string{"shop.example.com", "www.example.com"}},
		Routes: map[string]*resourcev1.Route{"app": {Listeners: []string{"http", model.ListenerName}}},
	}
	got := urls(r, []*fleetv1.ListenerStatus{
		{Name: "http", Listen: "0.0.0.0:80"}, {Name: model.MainListener, Listen: "0.0.0.0:443", Tls: true},
	})

	want := []string{"https://shop.example.com", "https://www.example.com", "http://localhost"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
