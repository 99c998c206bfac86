package node

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
)

// pyServe is a reference implementation of PyServe's location matching: exact paths, regexes, the two kinds
// of prefixes, then the default, each in file order.
func pyServe(patterns []string, path string) (pattern string, ok bool) {
	rank := func(p string) int {
		return slices.IndexFunc([]bool{p[0] == '=', p[0] == '~', p[0] == '^', p[0] == '/', true}, func(is bool) bool { return is })
	}
	sorted := slices.Clone(patterns)
	slices.SortStableFunc(sorted, func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	for _, p := range sorted {
		matches := false
		switch {
		case p[0] == '=':
			matches = path == p[1:]
		case strings.HasPrefix(p, "~*"):
			matches = regexp.MustCompile("(?i)" + p[2:]).MatchString(path)
		case p[0] == '~':
			matches = regexp.MustCompile(p[1:]).MatchString(path)
		case p[0] == '_':
			matches = true
		default:
			matches = strings.HasPrefix(path, strings.TrimPrefix(p, "^~"))
		}
		if matches {
			return p, true
		}
	}
	return "", false
}

// A path has the same location as in PyServe.
func TestLocationsMatchTheSamePathsAsInPyServe(t *testing.T) {
	all := []string{
		"=/", "=/a", "=/a/b", "~^/a/", "~b", "~*^/A", `~\\.js$`, "~^/(a|b)/c", "^~/a", "^~/a/b", "^~/", "/", "/a",
		"/b/", "/a/b.c", "__default__",
	}
	path := rapid.StringMatching(`/([abcA]|[abc]\.js|\.js|b\.c)?(/[abc.]{1,3})?/?`).Filter(func(path string) bool {
		return !slices.ContainsFunc(strings.Split(path, "/"), func(s string) bool { return s == "." || s == ".." })
	})
	n := newNode(t, Options{Listen: "127.0.0.1:0"})
	revision := uint64(0)
	rapid.Check(t, func(t *rapid.T) {
		patterns := rapid.SliceOfNDistinct(rapid.SampledFrom(all), 1, 8, rapid.ID).Draw(t, "patterns")
		document := "extensions:\n- type: routing\n  config:\n    regex_locations:\n"
		for i, pattern := range patterns {
			document += fmt.Sprintf("      \"%s\": {return: 200 %d}\n", pattern, i)
		}
		var proxies []string
		if !slices.Contains(patterns, "/") && !slices.Contains(patterns, "^~/") { // PyServe never reaches the proxies behind them
			proxies = rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"/", "/a", "/a/b", "/b"}), 0, 3, rapid.ID).Draw(t, "proxies")
		}
		document += "server:\n  reverse_proxy:\n"
		for _, proxy := range proxies {
			document += "  - {path: " + proxy + "}\n"
		}
		resources, problems := config.Parse([]byte(document), nil)
		if resources == nil {
			t.Fatalf("%v\n%s", problems, document)
		}
		made, err := bundle.Encode(resources)
		if err != nil {
			t.Fatal(err)
		}
		revision++
		g, err := n.Prepare(release(revision), made)
		if err != nil {
			t.Fatal(err)
		}
		n.Apply(g)
		for range 20 {
			path := path.Draw(t, "path")
			want, _ := pyServe(unescaped(patterns), path)
			if proxy := longest(proxies, path); proxy != "" && (want == "" || want == "__default__") {
				want = proxy
			}
			got := ""
			if found, ok, _ := g.main().table.Routes.Lookup(nil, []byte(path), nil); ok {
				got = found.Name()
				if body := resources.Routes[got].GetRespond().GetBody(); body != "" {
					got = unescaped(patterns)[int(body[0]-'0')]
				}
			}
			if got != want {
				t.Fatalf("%s leads to %q, in PyServe to %q, of %q", path, got, want, patterns)
			}
		}
	})
}

// longest returns the longest proxy path that matches, or "".
func longest(proxies []string, path string) (found string) {
	for _, proxy := range proxies {
		if (path == proxy || strings.HasPrefix(path, strings.TrimSuffix(proxy, "/")+"/")) && len(proxy) > len(found) {
			found = proxy
		}
	}
	return found
}

// unescaped returns the patterns as YAML decodes them.
func unescaped(patterns []string) []string {
	out := slices.Clone(patterns)
	for i := range out {
		out[i] = strings.ReplaceAll(out[i], `\\`, `\`)
	}
	return out
}
