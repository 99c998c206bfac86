package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/control/apply"
)

// TestLeaderKnowsWhatReleasesCannotParse fails if a new key lacks Key.Since, or a new form of a value lacks a call
// of Reader.Uses. Such a config would be accepted while an older control node remains, which would then expose its
// secrets as the leader.
func TestLeaderKnowsWhatReleasesCannotParse(t *testing.T) {
	t.Parallel()
	configs := sync.OnceValue(func() map[string]string { return documentedForms(t) })
	forEachRelease(t, func(t *testing.T, version string, old binaries) {
		if version == "0.1.0" {
			return // it parses no stored config
		}
		file, checked := filepath.Join(t.TempDir(), "config.yaml"), map[string]bool{}
		for _, form := range slices.Sorted(maps.Keys(configs())) {
			text := configs()[form]
			if since := requiredRelease(t, text); checked[text] || since != 0 && !isReleasedBy(t, since, version) {
				continue
			}
			checked[text] = true
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			out, _ := exec.Command(old.pyservectl, "validate", file, "-o", "json").Output() // exits 1 if invalid
			var result struct{ Problems []config.Problem }
			if err := json.Unmarshal(out, &result); err != nil {
				t.Fatalf("validate %s: %v", text, err)
			}
			// Ignore missing files, and the errors that releases tolerate in stored configs: those that are warnings
			// now, and a lack of routes, which has no path.
			_, expected := config.Parse([]byte(text), nil, config.AllowEmpty)
			for _, p := range result.Problems {
				same := func(q config.Problem) bool { return q.Path == p.Path }
				if !p.Warning && p.Path != "" && !slices.ContainsFunc(expected, same) {
					t.Errorf("%s is not known to be new, but %s rejects %s: %.60s\n%s", form, version, p.Path, p.Message, text)
				}
			}
		}
		if t.Logf("checked %d configs", len(checked)); len(checked) < 300 {
			t.Errorf("checked %d configs, want at least 300", len(checked))
		}
	})
}

func isReleasedBy(t *testing.T, r model.Release, version string) bool {
	var minor model.Release
	if _, err := fmt.Sscanf(version, "0.%d", &minor); err != nil {
		t.Fatal(err)
	}
	return r <= minor
}

func parseWithoutFiles(text []byte) *model.Resources {
	r, _ := config.Parse(text, func(string) ([]byte, error) { return nil, config.ErrStored }, syntax.NamesOnly)
	return r
}

func requiredRelease(t *testing.T, text string) model.Release {
	r := parseWithoutFiles([]byte(text))
	b, err := bundle.Encode(r)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	since, _ := apply.NewestOptions(b)
	return max(since, r.Guards.Syntax.Since)
}

// formFinder derives a minimal valid config for each key and form of value.
type formFinder struct {
	root    any               // the config being explored, which is modified and restored
	configs map[string]string // by form
	tried   map[string]bool   // keys from the schema
}

// documentedForms returns a config for each form in the manual's examples, and for each key in the schema.
func documentedForms(t *testing.T) map[string]string {
	var schema any
	data, err := os.ReadFile("../docs/config.schema.json")
	if err == nil {
		err = json.Unmarshal(data, &schema)
	}
	if err != nil {
		t.Error(err)
	}
	f := &formFinder{configs: map[string]string{}, tried: map[string]bool{}}
	for _, text := range docstest.Configs(t) {
		var tree any
		if yaml.Unmarshal([]byte(text), &tree) != nil {
			continue
		}
		if f.root = withStringKeys(tree); f.valid() {
			f.explore(f.root, []any{schema}, nil, "")
		}
	}
	return f.configs
}

func withStringKeys(v any) any {
	switch v := v.(type) {
	case map[any]any:
		m := map[string]any{}
		for key, value := range v {
			m[fmt.Sprint(key)] = value
		}
		return withStringKeys(m)
	case map[string]any:
		for key, value := range v {
			v[key] = withStringKeys(value)
		}
	case []any:
		for i, value := range v {
			v[i] = withStringKeys(value)
		}
	}
	return v
}

func (f *formFinder) text() []byte {
	text, _ := json.Marshal(f.root) // nil, and thus invalid, on error
	return text
}

func (f *formFinder) valid() bool { return parseWithoutFiles(f.text()) != nil }

var wordOrNumber, variable = regexp.MustCompile(`[A-Za-z_]{2,}|[0-9]+`), regexp.MustCompile(`\{\w+\}`)

// explore records the forms at and below v. path holds its keys and indexes, and name its last two keys.
func (f *formFinder) explore(v any, schemas, path []any, name string) {
	form := fmt.Sprintf("%s: %T", name, v)
	if text, ok := v.(string); ok && !slices.Contains(lookUp(schemas, "enum"), v) {
		form += fmt.Sprint(" ", wordOrNumber.ReplaceAllString(text, "x"), variable.FindAllString(text, -1))
	} else if _, isBool := v.(bool); ok || isBool {
		form += fmt.Sprint(" ", v)
	}
	if f.configs[form] == "" {
		f.configs[form] = f.minimize(path)
	}
	switch v := v.(type) {
	case []any:
		for i, item := range v {
			f.explore(item, lookUp(schemas, "items"), append(path, i), name)
		}
	case map[string]any:
		known := map[string][]any{}
		for _, properties := range lookUp(schemas, "properties") {
			for key, schema := range properties.(map[string]any) {
				known[key] = append(known[key], schema)
			}
		}
		parent := filepath.Base(name)
		for _, key := range slices.Sorted(maps.Keys(v)) {
			if known[key] == nil { // a user-defined key
				f.explore(v[key], lookUp(schemas, "additionalProperties"), append(path, key), name)
			} else {
				f.explore(v[key], known[key], append(path, key), parent+"/"+key)
			}
		}
		for _, key := range slices.Sorted(maps.Keys(known)) {
			f.tryValues(v, key, known[key], append(path, key), parent+"/"+key)
		}
	}
}

// tryValues explores a key with its default, its enum values and simple values, which may leave no trace in a bundle.
func (f *formFinder) tryValues(in map[string]any, key string, schemas, path []any, name string) {
	old, had := in[key]
	if f.tried[name] {
		return
	}
	others := []any{nil, false, true, 0, "", map[string]any{}, []any{}, []any{"a"}}
	for _, v := range slices.Concat(lookUp(schemas, "default"), lookUp(schemas, "enum"), others) {
		if in[key] = v; f.valid() {
			f.tried[name] = true
			f.explore(v, schemas, path, name)
		}
	}
	if in[key] = old; !had {
		delete(in, key)
	}
}

// lookUp returns a keyword's values in the schemas and their alternatives. It flattens enum lists.
func lookUp(schemas []any, keyword string) (values []any) {
	for _, s := range schemas {
		s, _ := s.(map[string]any)
		if list, ok := s[keyword].([]any); ok && keyword == "enum" {
			values = append(values, list...)
		} else if v, ok := s[keyword]; ok {
			values = append(values, v)
		}
		if alternatives, ok := s["anyOf"].([]any); ok {
			values = append(values, lookUp(alternatives, keyword)...)
		}
	}
	return values
}

// minimize returns the config without the keys and items that are neither on path nor needed for validity.
func (f *formFinder) minimize(path []any) string {
	small := &formFinder{}
	_ = json.Unmarshal(f.text(), &small.root) // the text is valid
	small.prune(small.root, path, func(any) {})
	return string(small.text())
}

// prune removes what it can below v. replace stores a new value in v's place.
func (f *formFinder) prune(v any, path []any, replace func(any)) {
	below := func(step any) (rest []any, onPath bool) {
		if len(path) > 0 && path[0] == step {
			return path[1:], true
		}
		return nil, false
	}
	switch v := v.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			child := v[key]
			rest, onPath := below(key)
			if delete(v, key); onPath || !f.valid() {
				v[key] = child
				f.prune(child, rest, func(next any) { v[key] = next })
			}
		}
	case []any:
		for i := len(v) - 1; i >= 0; i-- {
			rest, onPath := below(i)
			shorter := slices.Delete(slices.Clone(v), i, i+1)
			if replace(shorter); !onPath && f.valid() {
				v = shorter
				continue
			}
			replace(v)
			f.prune(v[i], rest, func(next any) { v[i] = next })
		}
	}
}
