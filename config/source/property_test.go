package source

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"
	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/config"
)

// splitter generates a config twice: as one file, and as several files with variables.
type splitter struct {
	t    *rapid.T
	vars []string
}

// value returns a scalar for the whole config, and the same scalar or a variable for the split one.
func (s *splitter) value(v any) (whole, split any) {
	if !rapid.Bool().Draw(s.t, "as variable") {
		return v, v
	}
	name := fmt.Sprint("V", len(s.vars))
	s.vars = append(s.vars, fmt.Sprint(name, "=", v))
	return v, "${" + name + "}"
}

var trickyText = rapid.OneOf(
	rapid.SampledFrom([]string{"true", "off", "null", "~", "010", "1e3", "2026-01-02", "a: b", "- a", "#", "*a", "$uri", "a:"}),
	rapid.StringOfN(rapid.RuneFrom([]rune("ab1 \t\n:#-,[]{}'\"\\&*!|>%@é\u00a0😀")), 1, 12, -1),
)

// route returns the nth route for a file in dir, which also holds the files that it references.
func (s *splitter) route(n int, dir string, files tree) (whole, split map[string]any) {
	whole, split = map[string]any{}, map[string]any{}
	set := func(key string, v any) { whole[key], split[key] = s.value(v) }
	nest := func(key, inner string, w, p any) {
		whole[key], split[key] = map[string]any{inner: w}, map[string]any{inner: p}
	}
	if rapid.Bool().Draw(s.t, "regex") { // their order is part of the digest
		set("match", "regex")
		set("path", fmt.Sprintf(`^/r%d/\d+$`, n))
	} else {
		set("path", fmt.Sprint("/p", n))
	}
	name := fmt.Sprint("file", n)
	switch rapid.IntRange(0, 3).Draw(s.t, "kind") {
	case 0:
		w, p := s.value(trickyText.Draw(s.t, "body"))
		nest("respond", "body", w, p)
	case 1:
		files[path.Join(dir, name)] = "content of " + name
		nest("respond", "body", map[string]any{"file": path.Join(dir, name)}, map[string]any{"file": name})
	case 2:
		files[path.Join(dir, name)] = fmt.Sprint("192.0.2.", n)
		_, p := s.value(name)
		nest("ip", "allow_file", path.Join(dir, name), p)
		fallthrough
	default:
		set("port", rapid.IntRange(1, 65535).Draw(s.t, "port"))
		set("preserve_host", rapid.Bool().Draw(s.t, "preserve_host"))
	}
	return whole, split
}

func setPath(document map[string]any, keys string, value any) {
	key, rest, nested := strings.Cut(keys, ".")
	if !nested {
		document[key] = value
		return
	}
	if document[key] == nil {
		document[key] = map[string]any{}
	}
	setPath(document[key].(map[string]any), rest, value)
}

func (s *splitter) encode(document map[string]any) string {
	data, err := json.Marshal(document)
	if rapid.Bool().Draw(s.t, "block style") {
		var node yaml.Node
		if err = yaml.Unmarshal(data, &node); err == nil {
			useBlockStyle(&node)
			data, err = yaml.Marshal(&node)
		}
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return string(data)
}

func useBlockStyle(node *yaml.Node) {
	if !strings.ContainsAny(node.Value, "\n\t") { // yaml.v3 does not preserve all block scalars
		node.Style = 0
	}
	for _, inner := range node.Content {
		useBlockStyle(inner)
	}
}

func TestSplitConfigEqualsTheWhole(t *testing.T) {
	base := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		s, files, whole := &splitter{t: t}, tree{}, map[string]any{}
		parts := make([]map[string]any, rapid.IntRange(2, 6).Draw(t, "files"))
		var names, roots []string
		var open []int // the files that may include the next one, so that files are joined in order
		var routes []any
		for i := range parts {
			dir := "."
			if i > 0 {
				dir = rapid.SampledFrom([]string{".", "a", "a/b", "../c"}).Draw(t, "directory")
			}
			parts[i], names = map[string]any{"server": map[string]any{}}, append(names, fmt.Sprintf("%s/%d.yaml", dir, i))
			if open = open[:rapid.IntRange(0, len(open)).Draw(t, "depth")]; len(open) == 0 {
				roots = append(roots, names[i])
			} else {
				parent := open[len(open)-1]
				relative, _ := filepath.Rel(path.Join("/x/top", path.Dir(names[parent])), path.Join("/x/top", names[i]))
				included, _ := parts[parent]["include"].([]string)
				parts[parent]["include"] = append(included, relative)
			}
			open = append(open, i)
			var own []any
			for range rapid.IntRange(max(0, 1-i), 3).Draw(t, "routes") {
				w, p := s.route(len(routes), dir, files)
				routes, own = append(routes, w), append(own, p)
			}
			setPath(parts[i], "server.reverse_proxy", own)
		}
		setPath(whole, "server.reverse_proxy", routes)
		anyPart := func() map[string]any { return parts[rapid.IntRange(0, len(parts)-1).Draw(t, "file")] }
		for _, setting := range []struct {
			keys  string
			value any
		}{
			{"server.port", 8080}, {"server.request_sample", false}, {"server.rollout.strategy", "waves"},
			{"server.defaults.timeouts.connect", "3s"}, {"server.defaults.timeouts.idle", "9s"},
			{"server.defaults.response_headers.set.X-A", "true"},
		} {
			w, p := s.value(setting.value)
			setPath(whole, setting.keys, w)
			setPath(anyPart(), setting.keys, p)
		}
		for _, assignment := range s.vars {
			name, _, _ := strings.Cut(assignment, "=")
			setPath(anyPart(), "variables."+name, nil)
		}
		for i, part := range parts {
			files[names[i]] = s.encode(part)
		}
		files["whole.yaml"] = s.encode(whole)
		top := filepath.Join(base, "case", "top")
		defer os.RemoveAll(filepath.Dir(top))
		files.write(t, top)
		for i := range roots {
			roots[i] = filepath.Join(top, roots[i])
		}

		_, want := mustParse(t, Options{}, filepath.Join(top, "whole.yaml"))
		c, got := mustParse(t, Options{Vars: s.vars}, roots...)
		if digest(t, got) != digest(t, want) {
			t.Fatalf("got\n%s\nwant\n%s", c.Data, files["whole.yaml"])
		}
		// This is what "get config" returns, applied again from another directory.
		stored := config.StoredFiles(c.Data, got)
		again, err := Load([]string{Stdin}, Options{Stdin: strings.NewReader(string(c.Data))})
		if err != nil {
			t.Fatal(err)
		}
		reapplied, problems := again.Parse(func(name string) ([]byte, error) {
			if data, ok := stored[name]; ok {
				return data, config.ErrStored
			}
			return nil, os.ErrNotExist
		})
		if reapplied == nil || digest(t, reapplied) != digest(t, want) {
			t.Fatalf("the joined document differs when it is applied again: %v\n%s", problems, c.Data)
		}
	})
}

// TestIncludingKeepsTheDigest loads the sample configs through an include.
func TestIncludingKeepsTheDigest(t *testing.T) {
	paths, _ := filepath.Glob("../../examples/configs/*.yaml")
	more, _ := filepath.Glob("../testdata/*/*.y*ml")
	compared := 0
	for _, path := range append(paths, more...) {
		_, want, _ := parse(t, Options{}, path)
		if want == nil {
			continue
		}
		compared++
		_, got := mustParse(t, Options{Stdin: strings.NewReader("include: [" + path + "]")}, Stdin)
		if digest(t, got) != digest(t, want) {
			t.Errorf("%s has another digest when it is included", path)
		}
	}
	if compared < len(paths) || len(paths) == 0 {
		t.Errorf("compared %d configs, want at least the examples", compared)
	}
}

// FuzzJoin checks that including a config changes neither its validity nor its digest.
func FuzzJoin(f *testing.F) {
	for _, seed := range []string{
		"x-a: &a {port: 1, compression: off}\nserver: {reverse_proxy: [{<<: *a, path: /a}, *a]}",
		"server:\n  reverse_proxy:\n  - respond:\n      body: |\n        a\n         'b'\n",
		"server: {port: !!int '80', host: !!str 10.0.0.1, reverse_proxy: [{hosts: [\"*.a\"], name: 1_0, port: 2, ip: }]}",
		"server: {reverse_proxy: [{port: 1, preserve_host: 'yes'}]}",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if mayUseLoader.MatchString(text) || strings.Contains(text, "file") || strings.Contains(text, "source") {
			return
		}
		dir := t.TempDir()
		tree{"m": "include: [a]", "a": "#\n" + text}.write(t, dir)
		_, want, _ := parse(t, Options{}, filepath.Join(dir, "a"))
		c, got, problems := parse(t, Options{}, filepath.Join(dir, "m"))
		if (got == nil) != (want == nil) || got != nil && digest(t, got) != digest(t, want) {
			t.Errorf("%q became\n%s\nwith the problems %q", text, c.Data, problems)
		}
	})
}
