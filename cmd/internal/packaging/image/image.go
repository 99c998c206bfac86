// Package image writes a container image in the OCI layout, a directory that registries, Docker, Podman and skopeo read. It needs no
// container engine, no base image and no network, and writes the same bytes for the same programs.
package image

import (
	"bytes"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// nonroot is the user and group of the image, the number that other images without root use too.
const nonroot = 65532

// Image is what the images of all architectures have in common.
type Image struct {
	Version string
	Created time.Time // the time of all files, in UTC
}

// Write writes a directory with an image for each architecture, such as amd64, and returns the digest of their index. programs has a
// directory with pyserve and pyservectl for each.
func (i Image) Write(out, programs string, architectures []string) (digest string, err error) {
	l, err := newLayout(out)
	if err != nil {
		return "", err
	}
	var images []descriptor
	for _, architecture := range architectures {
		d, err := i.write(l, architecture, filepath.Join(programs, architecture))
		if err != nil {
			return "", fmt.Errorf("%s: %w", architecture, err)
		}
		images = append(images, d)
	}
	return l.close(images, i.Version)
}

// write adds the image of an architecture to the layout.
func (i Image) write(l *layout, architecture, programs string) (descriptor, error) {
	system, systemID, err := l.layer(i.Created, systemFiles())
	if err != nil {
		return descriptor{}, err
	}
	var files []file
	for _, name := range []string{"pyserve", "pyservectl"} {
		program, err := os.ReadFile(filepath.Join(programs, name))
		if err != nil {
			return descriptor{}, err
		}
		files = append(files, file{name: "usr/bin/" + name, mode: 0o755, content: program})
	}
	binaries, binariesID, err := l.layer(i.Created, files)
	if err != nil {
		return descriptor{}, err
	}
	labels := map[string]string{
		"org.opencontainers.image.title":         "PyServe",
		"org.opencontainers.image.description":   "Reverse proxy that runs as a cluster",
		"org.opencontainers.image.source":        "https://github.com/pyserve/pyserve",
		"org.opencontainers.image.documentation": "https://github.com/pyserve/pyserve/blob/main/docs/containers.md",
		"org.opencontainers.image.licenses":      "MIT",
		"org.opencontainers.image.version":       i.Version,
		"org.opencontainers.image.created":       i.Created.Format(time.RFC3339),
	}
	config, err := l.json(typeConfig, imageConfig{
		Created: i.Created, OS: "linux", Architecture: architecture,
		Config: runConfig{
			User: "65532:65532", Entrypoint: []string{"/usr/bin/pyserve"}, Labels: labels,
			Env: []string{"PATH=/usr/bin", "PYSERVE_CONTEXT=/data/admin.yaml"},
		},
		RootFS: rootFS{Type: "layers", DiffIDs: []string{systemID, binariesID}},
	})
	if err != nil {
		return descriptor{}, err
	}
	d, err := l.json(typeManifest, manifest{
		SchemaVersion: 2, MediaType: typeManifest, Config: config, Layers: []descriptor{system, binaries}, Annotations: labels,
	})
	d.Platform = &platform{OS: "linux", Architecture: architecture}
	return d, err
}

// systemFiles are the files that a program expects from a system. A new volume at /data gets the owner of that directory.
func systemFiles() []file {
	return []file{
		{name: "data/", mode: 0o700, owner: nonroot},
		{name: "etc/group", mode: 0o644, content: []byte("root:x:0:\npyserve:x:65532:\n")},
		{name: "etc/passwd", mode: 0o644, content: []byte("root:x:0:0::/:/\npyserve:x:65532:65532::/data:/\n")},
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, content: authorities()},
		{name: "tmp/", mode: 0o1777},
	}
}

// authorities returns the certificates of Mozilla's list, of the version in go.mod. Those that are trusted only for older certificates
// are left out, because a file cannot say so.
func authorities() []byte {
	var out bytes.Buffer
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			pem.Encode(&out, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}) // a buffer returns no error
		}
	}
	return out.Bytes()
}
