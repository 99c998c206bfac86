package node

import (
	"slices"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
)

func TestStoredBundleWaitsForAMissingAddress(t *testing.T) {
	const missing = "192.0.2.1:0"
	n := newNode(t, Options{ListenAt: map[string]string{"vpn": missing}})
	b := nodetest.NewBuild().Route("/", textBackend(t, "site")).Listen("vpn", true)
	if _, err := n.Prepare(release(1), b.Bundle(t)); err == nil {
		t.Fatal("a new bundle with a missing address is accepted")
	}

	g, err := n.PrepareStored(release(1), b.Bundle(t))
	if err != nil {
		t.Fatal(err)
	}
	n.Apply(g)
	wantBody(t, "http://"+n.ListenAddress()+"/", "site /")

	apply(t, n, 2, b) // an edit keeps the waiting listener
	if got := n.MissingAddresses(); !slices.Equal(got, []string{missing}) {
		t.Errorf("missing addresses = %q", got)
	}
}
