package config

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	website "github.com/pyserve/pyserve/config/site"
)

// siteSuffix marks a name passed to [Files] as a directory; reading such a name returns the directory's
// [site.ID]. The suffix is unambiguous because file names in a config cannot contain NUL.
const siteSuffix = "/\x00site"

// SiteDir returns the directory that a name passed to [Files] refers to, or false if it refers to a file.
func SiteDir(name string) (dir string, ok bool) { return strings.CutSuffix(name, siteSuffix) }

// Sites scans the local directories that a config publishes.
type Sites struct {
	locate  func(name string) (string, error)
	dirs    map[string]*website.Dir // keyed by name in the config
	configs map[website.Sum]bool
	files   map[string][]byte // the referenced files
}

// NewSites returns an empty Sites. locate resolves a name in the config to a path.
func NewSites(locate func(name string) (string, error)) *Sites {
	return &Sites{
		locate: locate, dirs: map[string]*website.Dir{}, configs: map[website.Sum]bool{}, files: map[string][]byte{},
	}
}

// AddConfig records the raw content of a config file, so that [Sites.Check] can detect it in a site.
func (s *Sites) AddConfig(content []byte) { s.configs[sha256.Sum256(content)] = true }

// Read implements [Files] for site directories, and delegates all other names to files.
func (s *Sites) Read(name string, files Files) ([]byte, error) {
	dir, ok := SiteDir(name)
	if !ok {
		data, err := files(name)
		s.files[name] = data
		return data, err
	}
	if s.dirs[dir] == nil {
		location, err := s.locate(dir)
		if err != nil {
			return nil, err
		}
		scanned, err := website.Scan(location)
		if err != nil {
			return nil, err
		}
		s.dirs[dir] = scanned
	}
	return []byte(s.dirs[dir].Manifest.ID()), nil
}

// All yields the scanned directories by their names in the config, in sorted order.
func (s *Sites) All(yield func(name string, d *website.Dir) bool) {
	for _, name := range slices.Sorted(maps.Keys(s.dirs)) {
		if !yield(name, s.dirs[name]) {
			return
		}
	}
}

// Manifest returns the encoded manifest for a [Files] name, or nil if the name is not a scanned directory.
func (s *Sites) Manifest(name string) []byte {
	if dir, ok := SiteDir(name); ok && s.dirs[dir] != nil {
		return s.dirs[dir].Manifest.Encode()
	}
	return nil
}

// maxContextBytes is the maximum size of a file that is scanned for the credentials of a CLI context.
const maxContextBytes = 32 << 10

// contextKey matches the private key of a context file.
var contextKey = regexp.MustCompile(`(?m)^\s*"?key"?:[\s|"'-]*BEGIN [A-Z ]*PRIVATE KEY-----`)

// Check returns an error if a site contains the config, one of its secret files or a context file. It compares
// contents, so it also finds copies and links. parsed is the result of parsing the config with [Sites.Read].
func (s *Sites) Check(parsed *model.Resources) error {
	if len(s.dirs) == 0 {
		return nil
	}
	secrets := map[website.Sum]bool{}
	for name, data := range s.files {
		if !isPublic(name, data, parsed) {
			secrets[sha256.Sum256(data)] = true
		}
	}
	for name, d := range s.All {
		for _, f := range d.Manifest.Files {
			what := ""
			switch {
			case f.Size == 0:
			case s.configs[f.Sum]:
				what = "the config"
			case secrets[f.Sum]:
				what = "a secret file of the config"
			case f.Size > 512 && f.Size <= maxContextBytes && !isAsset(f.Path):
				text, err := d.Read(f)
				if err != nil {
					return fmt.Errorf("cannot publish %s: %w", quote(name), err)
				}
				if text = string(Text([]byte(text))); strings.Contains(text, "endpoints") && contextKey.MatchString(text) {
					what = "a context"
				}
			}
			if what != "" {
				return fmt.Errorf("cannot publish %s: %s is %s; move it out of the directory", quote(name), quote(f.Path), what)
			}
		}
	}
	return nil
}

// Warnings returns a warning for each empty site and each single-page application that lacks its index file, usually
// because the build failed or the dir setting is wrong.
func (s *Sites) Warnings(parsed *model.Resources) (warnings []string) {
	indexes := map[website.ID][]string{}
	for _, route := range parsed.Routes {
		f := route.GetFiles()
		if id := website.ID(f.GetSite()); f.GetSpa() && !slices.Contains(indexes[id], f.Index) {
			indexes[id] = append(indexes[id], f.Index)
		}
	}
	for name, d := range s.All {
		if len(d.Manifest.Files) == 0 {
			warnings = append(warnings, fmt.Sprintf("%s has no files to publish (hidden files are skipped): "+
				"build the site, or correct the directory", quote(name)))
			continue
		}
		for _, index := range slices.Sorted(slices.Values(indexes[d.Manifest.ID()])) {
			if !slices.ContainsFunc(d.Manifest.Files, func(f website.File) bool { return f.Path == index }) {
				warnings = append(warnings, fmt.Sprintf("%s has no %s, which spa requires", quote(name), index))
			}
		}
	}
	return warnings
}

// isAsset reports whether a file is part of a web page, judging by its name.
func isAsset(name string) bool {
	return slices.Contains([]string{".html", ".htm", ".css", ".js", ".mjs", ".map", ".svg", ".png", ".jpg", ".webp", ".woff2",
		".br", ".gz", ".zst"}, strings.ToLower(path.Ext(name)))
}

// privateJWK matches the private members of a JSON Web Key (RFC 7518 section 6).
var privateJWK = regexp.MustCompile(`"[dk]"\s*:`)

// isPublic reports whether a referenced file may also be part of a site: a page, a response body, a certificate or a public
// key.
func isPublic(name string, data []byte, parsed *model.Resources) bool {
	switch {
	case bytes.Contains(data, []byte("PRIVATE KEY")):
		return false
	case isAsset(name), bytes.Contains(data, []byte("-----BEGIN ")):
		return true
	case bytes.Contains(data, []byte(`"kty"`)):
		return !privateJWK.Match(data)
	}
	for _, page := range parsed.Texts {
		if bytes.Equal(page.GetContent(), Text(data)) {
			return true
		}
	}
	for _, route := range parsed.Routes {
		if route.GetRespond().GetBody() == string(data) {
			return true
		}
	}
	return false
}
