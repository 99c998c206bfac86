package model

import (
	"path"
	"slices"
)

// Files is a route's files section. The dialect-specific converters set Dir; see [Config.LocateFiles].
type Files struct {
	Dir        string   `yaml:"dir,omitempty"`
	NodeDir    string   `yaml:"node_dir,omitempty"`
	Index      string   `yaml:"index,omitempty"`
	Extensions []string `yaml:"extensions,omitempty,flow"`
	SPA        bool     `yaml:"spa,omitempty"`
	// CacheControl is a struct because the order of its patterns matters.
	CacheControl struct {
		HTML string `yaml:"*.html,omitempty"`
		HTM  string `yaml:"*.htm,omitempty"`
		All  string `yaml:"*,omitempty"`
	} `yaml:"cache_control,omitempty"`
}

// SetIndex sets the index file. It returns false if the name is not a static page.
func (f *Files) SetIndex(name string) bool {
	if f.Index = name; name == "index.html" {
		f.Index = ""
	}
	return path.Base(name) == name && isStaticPage(name)
}

// AddExtension adds a suffix to try. It returns false if the suffix is not the extension of a static page.
func (f *Files) AddExtension(suffix string) bool {
	if path.Ext(suffix) != suffix || !isStaticPage(suffix) {
		return false
	}
	if !slices.Contains(f.Extensions, suffix) {
		f.Extensions = append(f.Extensions, suffix)
	}
	return true
}

func isStaticPage(name string) bool {
	return OneOf(path.Ext(name), ".html .htm .xhtml .txt .xml .json")
}

// withFiles lists the options that apply to static file routes, in addition to the options in withoutBackend.
var withFiles = []string{"strip_path", "rewrite", "compression"}

// usesPath reports whether the action passes the request's path to a backend or a directory.
func (a *Action) usesPath() bool { return a.Backends != nil || a.Files != nil }

// LocateFiles replaces the dir key with node_dir for each absolute directory that does not exist locally and
// therefore cannot be uploaded.
func (c *Config) LocateFiles(exists func(dir string) bool) { c.locateFiles(c.Rules, exists) }

func (c *Config) locateFiles(rules []Rule, exists func(dir string) bool) {
	for _, r := range rules {
		c.locateFiles(r.Block, exists)
		if r.Do == nil || r.Do.Files == nil {
			continue
		}
		f := r.Do.Files
		if path.IsAbs(f.Dir) && !exists(f.Dir) {
			f.Dir, f.NodeDir = "", f.Dir
		}
		if f.NodeDir != "" {
			c.Listf(r.At, "%s is read from each node's disk: start the nodes with --allow-files, "+
				"or upload it with files.dir", f.NodeDir)
		}
	}
}
