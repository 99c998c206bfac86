package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Media types of the OCI image specification.
const (
	typeIndex    = "application/vnd.oci.image.index.v1+json"
	typeManifest = "application/vnd.oci.image.manifest.v1+json"
	typeConfig   = "application/vnd.oci.image.config.v1+json"
	typeLayer    = "application/vnd.oci.image.layer.v1.tar+gzip"
)

// The documents of the OCI image specification, with the fields that PyServe's images use.
type (
	descriptor struct {
		MediaType   string            `json:"mediaType"`
		Digest      string            `json:"digest"`
		Size        int               `json:"size"`
		Platform    *platform         `json:"platform,omitempty"`
		Annotations map[string]string `json:"annotations,omitempty"`
	}
	platform struct {
		OS           string `json:"os"`
		Architecture string `json:"architecture"`
	}
	index struct {
		SchemaVersion int          `json:"schemaVersion"`
		MediaType     string       `json:"mediaType"`
		Manifests     []descriptor `json:"manifests"`
	}
	manifest struct {
		SchemaVersion int               `json:"schemaVersion"`
		MediaType     string            `json:"mediaType"`
		Config        descriptor        `json:"config"`
		Layers        []descriptor      `json:"layers"`
		Annotations   map[string]string `json:"annotations"`
	}
	imageConfig struct {
		Created      time.Time `json:"created"`
		Architecture string    `json:"architecture"`
		OS           string    `json:"os"`
		Config       runConfig `json:"config"`
		RootFS       rootFS    `json:"rootfs"`
	}
	runConfig struct {
		User       string
		Env        []string
		Entrypoint []string
		Labels     map[string]string
	}
	rootFS struct {
		Type    string   `json:"type"`
		DiffIDs []string `json:"diff_ids"`
	}
)

// file is a file in a layer, or a directory if its name ends with a slash.
type file struct {
	name    string
	mode    int64
	owner   int // user and group
	content []byte
}

// layout is a directory in the form of the OCI image layout.
type layout struct{ dir string }

// newLayout creates the directory, which must not exist or be empty.
func newLayout(dir string) (*layout, error) {
	if err := os.MkdirAll(filepath.Join(dir, "blobs", "sha256"), 0o755); err != nil {
		return nil, err
	}
	return &layout{dir}, os.WriteFile(filepath.Join(dir, "oci-layout"), []byte(`{"imageLayoutVersion":"1.0.0"}`), 0o644)
}

// blob stores content under its digest.
func (l *layout) blob(mediaType string, content []byte) (descriptor, error) {
	sum := digest(content)
	path := filepath.Join(l.dir, "blobs", "sha256", strings.TrimPrefix(sum, "sha256:"))
	return descriptor{MediaType: mediaType, Digest: sum, Size: len(content)}, os.WriteFile(path, content, 0o644)
}

func (l *layout) json(mediaType string, document any) (descriptor, error) {
	content, err := json.Marshal(document)
	if err != nil {
		return descriptor{}, err
	}
	return l.blob(mediaType, content)
}

// layer stores files, sorted by name, and also returns the digest of the archive before its compression.
func (l *layout) layer(modified time.Time, files []file) (_ descriptor, uncompressed string, err error) {
	var archive, compressed bytes.Buffer
	to := tar.NewWriter(&archive)
	created := map[string]bool{}
	for _, f := range files {
		for i := range f.name { // the directories above it
			if dir := f.name[:i+1]; f.name[i] == '/' && dir != f.name && !created[dir] {
				created[dir] = true
				if err := to.WriteHeader(&tar.Header{Name: dir, Mode: 0o755, ModTime: modified, Typeflag: tar.TypeDir}); err != nil {
					return descriptor{}, "", err
				}
			}
		}
		header := &tar.Header{Name: f.name, Mode: f.mode, Uid: f.owner, Gid: f.owner, ModTime: modified, Size: int64(len(f.content)), Typeflag: tar.TypeReg}
		if strings.HasSuffix(f.name, "/") {
			header.Typeflag = tar.TypeDir
		}
		if err := to.WriteHeader(header); err != nil {
			return descriptor{}, "", err
		}
		if _, err := to.Write(f.content); err != nil {
			return descriptor{}, "", err
		}
	}
	if err := to.Close(); err != nil {
		return descriptor{}, "", err
	}
	uncompressed = digest(archive.Bytes())
	zip := gzip.NewWriter(&compressed)
	if _, err := archive.WriteTo(zip); err != nil {
		return descriptor{}, "", err
	}
	if err := zip.Close(); err != nil {
		return descriptor{}, "", err
	}
	d, err := l.blob(typeLayer, compressed.Bytes())
	return d, uncompressed, err
}

// close writes the index. Its only entry is the image for all architectures, with the given name, because tools that copy one image would
// otherwise have to choose.
func (l *layout) close(images []descriptor, name string) (digest string, err error) {
	all, err := l.json(typeIndex, index{SchemaVersion: 2, MediaType: typeIndex, Manifests: images})
	if err != nil {
		return "", err
	}
	all.Annotations = map[string]string{"org.opencontainers.image.ref.name": name}
	content, err := json.Marshal(index{SchemaVersion: 2, MediaType: typeIndex, Manifests: []descriptor{all}})
	if err != nil {
		return "", err
	}
	return all.Digest, os.WriteFile(filepath.Join(l.dir, "index.json"), content, 0o644)
}

func digest(content []byte) string {
	sum := sha256.Sum256(content)
	return "sha256:" + hex.EncodeToString(sum[:])
}
