package controlplane

import (
	"bytes"
	"encoding/json"
	"flag"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

var record = flag.String("record", "", "record keys from this source as those of release `VERSION`")

// releasedGateway is the Gateway for which the keys in testdata were generated.
const releasedGateway = "shop/web"

// TestReleasedKeys opens a cluster with the data of a release's key Secret. If that failed, an
// upgraded controller would replace every Gateway's keys and pods. No real cluster uses these keys.
func TestReleasedKeys(t *testing.T) {
	t.Parallel()
	if *record != "" {
		recordKeys(t, filepath.Join("testdata", "keys-"+*record+".json"))
	}

	files, _ := filepath.Glob("testdata/keys-*.json") // the pattern is valid
	if len(files) == 0 {
		t.Fatal("testdata has no keys")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { testReleasedKeys(t, file) })
	}
}

func testReleasedKeys(t *testing.T, file string) {
	data, err := os.ReadFile(file)
	check(t, err)
	var keys map[string][]byte
	check(t, json.Unmarshal(data, &keys))

	g := newController(t).open(releasedGateway, keys)
	files := []string{"ca.crt", "ca.key", "cluster-id", "gossip.key", "release.key", "seal.key"}
	for _, name := range files {
		got, err := os.ReadFile(filepath.Join(g.dir, "identity", name))
		check(t, err)
		if !bytes.Equal(got, keys[name]) {
			t.Errorf("the control node's %s = %q, want %q", name, got, keys[name])
		}
	}

	g.SetConfig(routes("a"))
	p := g.readyPod("pod") // enrolls with the Secret's join token
	p.expect("/a", http.StatusOK)

	session := keys["session.key"]
	if len(session) == 0 {
		t.Fatalf("%s has no session key", file)
	}
	testenv.Within(t, timeout, "the node stores the session key of the Secret", func() bool {
		stored, _ := os.ReadFile(filepath.Join(p.dir, "issued-certificates"))
		return bytes.Contains(stored, session)
	})

	if _, err := g.viewer().GetStatus(t.Context(), &operatorv1.GetStatusRequest{}); err != nil {
		t.Errorf("get the status with the Secret's context: %v", err)
	}
}

// recordKeys writes new keys to file, encoded like the data of a Secret.
func recordKeys(t *testing.T, file string) {
	keys, err := GenerateKeys(releasedGateway)
	check(t, err)
	data, err := json.MarshalIndent(keys, "", "\t")
	check(t, err)
	check(t, os.WriteFile(file, append(data, '\n'), 0o644))
}
