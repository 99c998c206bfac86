package docker

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// socketPath returns the path in a unix:// URL.
func socketPath(address string) (string, error) {
	path := strings.TrimPrefix(address, "unix://")
	if !filepath.IsAbs(path) {
		return "", fmt.Errorf("invalid address %q: must be a Unix socket, such as unix:///var/run/docker.sock", address)
	}
	return path, nil
}

// CheckBundle returns an error if a backend is the Docker socket, under any name. Such a route would give every editor
// root access to the host.
func (w *Watcher) CheckBundle(b *bundle.Bundle) error {
	var pace bundle.Pace
	pools := b.Section(model.KindPool)
	for i := range pools.Len() {
		pace.Step()
		pool := &resourcev1.Pool{}
		if err := pools.At(i).Decode(pool); err != nil {
			return err
		}
		for _, backend := range pool.GetBackends() {
			if path := backend.GetSocket(); path != "" && sameSocket(path, w.socket) {
				return fmt.Errorf("backend %s is the node's Docker socket", model.BackendAddress(backend))
			}
		}
	}
	return nil
}

// sameSocket reports whether two paths refer to the same socket, or would once the daemon creates it.
func sameSocket(a, b string) bool {
	if infoA, err := os.Stat(a); err == nil {
		if infoB, err := os.Stat(b); err == nil {
			return os.SameFile(infoA, infoB)
		}
	}
	return resolve(a) == resolve(b)
}

// resolve is like filepath.EvalSymlinks, but the path and the targets of its links need not exist.
func resolve(path string) string {
	const maxLinks = 40 // as in Linux
	resolved, rest := "/", strings.Split(path, "/")
	for links := 0; len(rest) > 0; {
		next := filepath.Join(resolved, rest[0])
		rest = rest[1:]
		target, err := os.Readlink(next)
		if err != nil || links == maxLinks {
			resolved = next
			continue
		}
		if links++; filepath.IsAbs(target) {
			resolved = "/"
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return resolved
}
