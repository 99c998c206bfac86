package image

import (
	"bytes"
	"compress/gzip"
	"crypto/x509"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// writeImages returns the directory of a layout with two architectures.
func writeImages(t *testing.T) string {
	t.Helper()
	programs, out := t.TempDir(), t.TempDir()
	for _, name := range []string{"amd64/pyserve", "amd64/pyservectl", "arm64/pyserve", "arm64/pyservectl"} {
		path := filepath.Join(programs, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte("program "+name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := (Image{Version: "v1.2.0", Created: time.Unix(1e9, 0)}).Write(out, programs, []string{"amd64", "arm64"}); err != nil {
		t.Fatal(err)
	}
	return out
}

func TestImagesAreReproducible(t *testing.T) {
	first, second := writeImages(t), writeImages(t)
	a, err := os.ReadFile(filepath.Join(first, "index.json"))
	if err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(filepath.Join(second, "index.json"))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(a, b) { // it contains the digest of everything else
		t.Errorf("two images of the same programs differ:\n%s\n%s", a, b)
	}
}

// readBlob decodes the document that a descriptor refers to, after it has compared size and digest.
func readBlob(t *testing.T, dir string, d descriptor, document any) []byte {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(dir, "blobs/sha256", strings.TrimPrefix(d.Digest, "sha256:")))
	if err != nil {
		t.Fatal(err)
	}
	if len(content) != d.Size || digest(content) != d.Digest {
		t.Errorf("%+v refers to %d bytes with the digest %s", d, len(content), digest(content))
	}
	if document != nil {
		if err := json.Unmarshal(content, document); err != nil {
			t.Fatal(err)
		}
	}
	return content
}

func TestDigestsOfTheLayout(t *testing.T) {
	dir := writeImages(t)
	content, err := os.ReadFile(filepath.Join(dir, "index.json"))
	if err != nil {
		t.Fatal(err)
	}
	var top, all index
	if err := json.Unmarshal(content, &top); err != nil || len(top.Manifests) != 1 {
		t.Fatalf("%v in %s", err, content)
	}
	readBlob(t, dir, top.Manifests[0], &all)
	if len(all.Manifests) != 2 {
		t.Fatalf("the index has %d images", len(all.Manifests))
	}
	for _, d := range all.Manifests {
		var m manifest
		var c imageConfig
		readBlob(t, dir, d, &m)
		readBlob(t, dir, m.Config, &c)
		if c.Architecture != d.Platform.Architecture || len(c.RootFS.DiffIDs) != len(m.Layers) {
			t.Errorf("the config %+v does not fit %+v", c, m)
		}
		for i, l := range m.Layers {
			from, err := gzip.NewReader(bytes.NewReader(readBlob(t, dir, l, nil)))
			if err != nil {
				t.Fatal(err)
			}
			archive, err := io.ReadAll(from)
			if err != nil || digest(archive) != c.RootFS.DiffIDs[i] {
				t.Errorf("layer %d has the digest %s, %v; want %s", i, digest(archive), err, c.RootFS.DiffIDs[i])
			}
		}
	}
}

func TestAuthorities(t *testing.T) {
	if !x509.NewCertPool().AppendCertsFromPEM(authorities()) {
		t.Error("the image has no CA certificates")
	}
}
