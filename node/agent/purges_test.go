package agent

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func TestPurges(t *testing.T) {
	var requests atomic.Int32
	b := nodetest.NewBuild().Route("/", proxytest.PortOf(proxytest.Backend(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "max-age=600")
		fmt.Fprint(w, requests.Add(1))
	})))
	b.Routes["/"].Cache = &resourcev1.Cache{MaxObjectBytes: 1 << 10}
	built := b.Bundle(t)
	s, a, w := newConnectedAgent(t)
	w.serve(t, 1, s.sign(1, 1, built), nil, built)
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	want := func(when, body string) {
		t.Helper()
		if _, got := proxytest.Get(t, client, "http://"+a.node.ListenAddress()+"/a"); got != body {
			t.Errorf("%s: got response %s, want %s", when, got, body)
		}
	}
	purge := func(sequence uint64, url string) {
		entry := issuedEntry(t, fmt.Sprint(purgePrefix, sequence), &fleetv1.Purge{Sequence: sequence, Urls: []string{url}})
		w.issue(t, sequence, &fleetv1.Issued{Stored: []*fleetv1.IssuedEntry{entry}})
	}
	want("at first", "1")
	purge(1, "/a")
	want("after its purge", "2")
	purge(2, "/b")
	want("after another URL's purge", "2")
	purge(4, "/b")
	want("after a missed purge", "3")

	_ = a.locked(func() error { a.awaitPurges(&fleetv1.IssuedVersion{Epoch: 1, Number: 5}); return nil })
	want("while purges are on their way", "4")
	purge(5, "/b")
	want("after catching up", "4")
}
