package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control"
)

// twoClusters starts the control node of a cluster, and one that was reinstalled without --join.
func twoClusters(t *testing.T) (own, reinstalled *realControl) {
	own = newRealControl(t, t.TempDir(), "127.0.0.1:0")
	reinstalled = newRealControl(t, t.TempDir(), "127.0.0.1:0")
	t.Cleanup(func() {
		own.close(t)
		reinstalled.close(t)
	})
	return own, reinstalled
}

func TestEnrollmentTriesEveryAddress(t *testing.T) {
	own, reinstalled := twoClusters(t)
	for i := range 6 { // the order of the attempts is random
		addresses := []string{reinstalled.address, own.address}
		if i%2 == 1 {
			slices.Reverse(addresses)
		}
		o := enrolOptions(t, own.token(t, control.JoinTokenFile), fmt.Sprint("n", i), addresses...)
		if _, err := Enroll(t.Context(), o); err != nil {
			t.Errorf("Enroll(%v): %v", addresses, err)
		}
	}
}

func TestNodeStaysWhileAnotherAddressMayBeItsCluster(t *testing.T) {
	own, reinstalled := twoClusters(t)
	id, err := Enroll(t.Context(), enrolOptions(t, own.token(t, control.JoinTokenFile), "n1", own.address))
	if err != nil {
		t.Fatal(err)
	}
	id.Controls = nil

	var now clock
	r := newTestAgent(t, nil, testOptions{
		identity: id, controls: []string{reinstalled.address, nowhere(t)}, now: now.now,
		token: reinstalled.token(t, control.JoinTokenFile),
	}).run()
	testenv.Eventually(t, "the address is reported", func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return strings.Contains(fmt.Sprint(r.notes()), reinstalled.address+" belongs to another cluster")
	})
	if got := r.identity.Load().ClusterID; got != id.ClusterID {
		t.Fatalf("the node has left for cluster %s", got)
	}

	now.advance(leaveDelay)
	testenv.Eventually(t, "it joins the only cluster left", func() bool {
		return r.identity.Load().ClusterID != id.ClusterID
	})
}
