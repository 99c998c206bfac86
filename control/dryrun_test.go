package control

import (
	"bytes"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/control/nodes/fleettest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Nodes of every version start probing when they prepare a bundle.
func TestDryRunOffersNoNewHealthCheck(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c, digests := start(t, optionsFor(t.TempDir())), make(chan []byte, 1)
		join(t, c, &fleettest.Node{Name: "n1", Refuse: func(r *fleetv1.Release) []*fleetv1.Refusal {
			digests <- r.GetDigest()
			return nil
		}})
		offered := func(options string, dryRun bool) []byte {
			d := Document{Data: []byte("server: {reverse_proxy: [{name: a, host: a" + options + "}]}")}
			applyConfig(t, c, d, &operatorv1.ApplyOptions{DryRun: dryRun})
			return <-digests
		}
		const check = ", health_check: {type: http, path: /chosen}"
		unchecked := offered("", true)
		if got := offered(check, true); !bytes.Equal(got, unchecked) {
			t.Errorf("dry run: got digest %x, want %x, which has no health check", got, unchecked)
		}
		if got := offered(check, false); bytes.Equal(got, unchecked) {
			t.Error("the apply offered no health check")
		}
	})
}
