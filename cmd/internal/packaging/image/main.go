// Command image writes PyServe's multi-architecture container image as an OCI layout, for "make image". It
// needs no container engine or base image, and its output is reproducible.
//
// It is a separate module to keep go-containerregistry out of PyServe's dependencies.
package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// nonroot is the conventional unprivileged user and group ID of distroless images.
const nonroot = 65532

func main() {
	programs := flag.String("programs", "", "directory containing the binaries, one subdirectory per architecture")
	out := flag.String("out", "", "output directory")
	seconds := flag.Int64("time", 0, "Unix timestamp for the image and its files")
	version := flag.String("version", "", "version of the binaries")
	flag.Parse()
	digest, err := write(*out, *programs, *version, time.Unix(*seconds, 0).UTC(), flag.Args())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(digest)
}

// write writes the OCI image layout and returns the digest of the multi-architecture index. The index is the
// layout's only entry, so that tools can copy it without naming a manifest.
func write(out, programs, version string, created time.Time, architectures []string) (v1.Hash, error) {
	var index v1.ImageIndex = empty.Index
	for _, arch := range architectures {
		image, err := build(filepath.Join(programs, arch), arch, version, created)
		if err != nil {
			return v1.Hash{}, fmt.Errorf("%s: %w", arch, err)
		}
		platform := v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: platform})
	}
	name := v1.Descriptor{Annotations: map[string]string{"org.opencontainers.image.ref.name": version}}
	top := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: index, Descriptor: name})
	if _, err := layout.Write(out, top); err != nil {
		return v1.Hash{}, err
	}
	return index.Digest()
}

// build returns the image for the binaries in dir.
func build(dir, arch, version string, created time.Time) (v1.Image, error) {
	binaries := []file{{name: "usr/", mode: 0o755}, {name: "usr/bin/", mode: 0o755}}
	for _, name := range []string{"pyserve", "pyserve-gateway", "pyservectl"} {
		content, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		binaries = append(binaries, file{name: "usr/bin/" + name, mode: 0o755, content: content})
	}
	labels := map[string]string{
		"org.opencontainers.image.title":         "PyServe",
		"org.opencontainers.image.description":   "Reverse proxy that runs as a cluster",
		"org.opencontainers.image.source":        "https://github.com/pyserve/pyserve",
		"org.opencontainers.image.documentation": "https://github.com/pyserve/pyserve/blob/main/docs/guides/containers.md",
		"org.opencontainers.image.licenses":      "MIT",
		"org.opencontainers.image.version":       version,
		"org.opencontainers.image.created":       created.Format(time.RFC3339),
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err := mutate.ConfigFile(base, &v1.ConfigFile{
		Created: v1.Time{Time: created}, OS: "linux", Architecture: arch, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{
			User: fmt.Sprintf("%d:%[1]d", nonroot), Entrypoint: []string{"/usr/bin/pyserve"}, Labels: labels,
			Env: []string{"PATH=/usr/bin"},
		},
	})
	if err != nil {
		return nil, err
	}
	for _, files := range [][]file{systemFiles(), binaries} {
		layer, err := newLayer(files, created)
		if err != nil {
			return nil, err
		}
		history := v1.History{Created: v1.Time{Time: created}}
		if image, err = mutate.Append(image, mutate.Addendum{Layer: layer, History: history}); err != nil {
			return nil, err
		}
	}
	return mutate.Annotations(image, labels).(v1.Image), nil
}

// file is a layer entry. A name that ends in a slash is a directory.
type file struct {
	name    string
	mode    int64
	owner   int // user and group ID
	content []byte
}

// systemFiles returns a minimal root file system. A new volume mounted at /data inherits that directory's
// owner.
func systemFiles() []file {
	return []file{
		{name: "data/", mode: 0o700, owner: nonroot},
		{name: "etc/", mode: 0o755},
		{name: "etc/group", mode: 0o644, content: []byte("root:x:0:\npyserve:x:65532:\n")},
		{name: "etc/passwd", mode: 0o644, content: []byte("root:x:0:0::/:/\npyserve:x:65532:65532::/data:/\n")},
		{name: "etc/ssl/", mode: 0o755},
		{name: "etc/ssl/certs/", mode: 0o755},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, content: rootCAs()},
		{name: "tmp/", mode: 0o1777},
	}
}

// rootCAs returns Mozilla's root certificates, except those with trust constraints, which PEM cannot express.
func rootCAs() (out []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return out
}

func newLayer(files []file, modified time.Time) (v1.Layer, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, f := range files {
		h := &tar.Header{
			Name: f.name, Mode: f.mode, Uid: f.owner, Gid: f.owner, ModTime: modified, Size: int64(len(f.content)),
		}
		if strings.HasSuffix(f.name, "/") {
			h.Typeflag = tar.TypeDir
		}
		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.content); err != nil {
			return nil, err
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive.Bytes())), nil }
	return tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching,
		tarball.WithCompressionLevel(gzip.DefaultCompression))
}
