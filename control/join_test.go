package control

import (
	"context"
	"errors"
	"os"
	"testing"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// A mistyped --token-file must not mark the data directory as joining a cluster.
func TestJoinWithoutTokenStoresNothing(t *testing.T) {
	missing := errors.New("the token file does not exist")
	o := Options{DataDir: t.TempDir(), Replication: Replication{
		Join: func(context.Context, *fleetv1.JoinRequest) (*fleetv1.JoinResponse, error) {
			t.Error("a request to join was sent without a token")
			return nil, missing
		},
		JoinToken: func() (string, error) { return "", missing },
	}}
	if _, err := joinCluster(t.Context(), o); !errors.Is(err, missing) {
		t.Errorf("joinCluster returns %v", err)
	}
	if files, err := os.ReadDir(o.DataDir); err != nil || len(files) > 0 {
		t.Errorf("the data directory contains %v, %v", files, err)
	}
}
