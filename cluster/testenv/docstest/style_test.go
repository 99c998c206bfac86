package docstest

import (
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// TestConfigStyle checks that configs outside the reference name their routes, list backends as HOST:PORT
// instead of with the keys host and port, and set preserve_host, as the manual advises.
func TestConfigStyle(t *testing.T) {
	root := testenv.ModuleRoot(t)
	for _, page := range Pages(t) {
		if filepath.Dir(page.Path) == filepath.Join(root, "docs", "reference") {
			continue
		}
		for _, block := range page.Blocks() {
			if block.Language == "yaml" || block.Language == "yml" {
				checkStyle(t, page.Path, block.Text)
			}
		}
	}
	err := filepath.WalkDir(filepath.Join(root, "examples"), func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".yaml") {
			checkStyle(t, path, Read(t, path).Text)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

type route struct {
	Name       string
	Host, Port any
	Backends   []any
	Split      []route

	PreserveHost *bool `yaml:"preserve_host"`
}

func checkStyle(t *testing.T, path, text string) {
	t.Helper()
	if !strings.Contains(text, "server:") {
		return // another program's YAML, or a fragment
	}
	var config struct {
		Server struct {
			HTTP     []route `yaml:"reverse_proxy"`
			TCP      []route
			Defaults route
		}
	}
	if err := yaml.Unmarshal([]byte(text), &config); err != nil {
		t.Errorf("%s: %v\n%s", path, err, text)
	}
	for _, r := range config.Server.HTTP {
		forwards := len(r.Backends) > 0 || len(r.Split) > 0
		if forwards && r.PreserveHost == nil && config.Server.Defaults.PreserveHost == nil {
			t.Errorf("%s: route %q does not set preserve_host", path, r.Name)
		}
	}
	for _, r := range slices.Concat(config.Server.HTTP, config.Server.TCP) {
		if r.Name == "" {
			t.Errorf("%s: a route has no name:\n%s", path, text)
		}
		if r.usesHostOrPort() {
			t.Errorf("%s: route %q has the key host or port, want backends: [HOST:PORT]", path, r.Name)
		}
	}
}

func (r route) usesHostOrPort() bool {
	for _, backend := range r.Backends {
		keys, _ := backend.(map[string]any)
		// With kubernetes, port selects one of the Service's ports and has no short form.
		if keys["host"] != nil || keys["port"] != nil && keys["kubernetes"] == nil {
			return true
		}
	}
	return r.Host != nil || r.Port != nil || slices.ContainsFunc(r.Split, route.usesHostOrPort)
}
