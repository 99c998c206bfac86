package node

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/source/files"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// siteWith stores a site with one file, and returns a config that serves it.
func siteWith(t *testing.T, store *sitestore.Store, file string) *nodetest.Build {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, file), []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	scanned, err := site.Scan(dir)
	if err == nil {
		err = store.Import(scanned)
	}
	if err != nil {
		t.Fatal(err)
	}

	b := nodetest.NewBuild().Route("/")
	b.Routes["/"].Files = &resourcev1.Files{
		Site: string(scanned.Manifest.ID()), Index: "index.html", KeepPrevious: durationpb.New(time.Hour),
	}
	return b
}

func fullPurges(sequences ...uint64) (purges []*fleetv1.Purge) {
	for _, sequence := range sequences {
		purges = append(purges, &fleetv1.Purge{Sequence: sequence})
	}
	return purges
}

func TestPurgesOfThePreviousSiteAcrossARestart(t *testing.T) {
	// Purges 1 and 2 precede the deploy. The restarted node reads some from its disk, and receives
	// others before and after it serves.
	for _, test := range []struct {
		name                 string
		saved, before, after []uint64
		want                 int
	}{
		{"all were saved", []uint64{1, 2}, nil, nil, http.StatusOK},
		{"none was saved", nil, nil, []uint64{1, 2}, http.StatusOK},
		{"the last was not saved", []uint64{1}, nil, []uint64{2}, http.StatusOK},
		{"the last arrives again before serving", []uint64{1}, []uint64{2}, nil, http.StatusOK},
		{"a new one", []uint64{1, 2}, nil, []uint64{3}, http.StatusNotFound},
		{"a new one before serving", []uint64{1, 2}, []uint64{3}, nil, http.StatusNotFound},
		{"a new sequence", []uint64{1, 2}, nil, []uint64{1}, http.StatusNotFound},
		{"a new sequence before serving", []uint64{1, 2}, []uint64{1}, nil, http.StatusNotFound},
	} {
		t.Run(test.name, func(t *testing.T) {
			store := sitestore.New(t.TempDir())
			options := Options{Files: files.Options{
				Store: store, HistoryFile: filepath.Join(t.TempDir(), "history.json"),
			}}
			n, deployed := newNode(t, options), siteWith(t, store, "new.js")
			apply(t, n, 1, siteWith(t, store, "old.js"))
			n.PurgeSites(fullPurges(1, 2), false)
			apply(t, n, 2, deployed)

			restarted := newNode(t, options)
			restarted.PurgeSites(fullPurges(test.saved...), true)
			restarted.PurgeSites(fullPurges(test.before...), false)
			apply(t, restarted, 2, deployed)
			restarted.PurgeSites(fullPurges(test.after...), false)

			url := "http://" + restarted.ListenAddress() + "/old.js"
			if got, _ := proxytest.Get(t, client(t, nil), url); got.StatusCode != test.want {
				t.Errorf("the previous site's file: got %d, want %d", got.StatusCode, test.want)
			}
		})
	}
}
