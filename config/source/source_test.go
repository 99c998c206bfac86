package source

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
)

// tree maps paths to contents. A content of "-> TARGET" creates a symbolic link.
type tree map[string]string

// failer is a *testing.T or a *rapid.T.
type failer interface {
	Helper()
	Fatalf(string, ...any)
}

func (files tree) write(t failer, dir string) {
	t.Helper()
	for name, content := range files {
		path := filepath.Join(dir, name)
		err := os.MkdirAll(filepath.Dir(path), 0o700)
		if target, isLink := strings.CutPrefix(content, "-> "); err == nil && isLink {
			err = os.Symlink(target, path)
		} else if err == nil {
			err = os.WriteFile(path, []byte(content), 0o600)
		}
		if err != nil {
			t.Fatalf("%v", err)
		}
	}
}

// enter writes the files to a new working directory.
func (files tree) enter(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	files.write(t, ".")
}

func parse(t failer, o Options, paths ...string) (*Config, *model.Resources, []string) {
	t.Helper()
	c, err := Load(paths, o)
	if err != nil {
		t.Fatalf("Load(%q): %v", paths, err)
	}
	resources, problems := c.Parse(c.ReadFile)
	var lines []string
	for _, p := range problems {
		lines = append(lines, p.String())
	}
	return c, resources, lines
}

func mustParse(t failer, o Options, paths ...string) (*Config, *model.Resources) {
	t.Helper()
	c, resources, problems := parse(t, o, paths...)
	if resources == nil {
		t.Fatalf("%q is invalid:\n%s\nin the document\n%s", paths, strings.Join(problems, "\n"), c.Data)
	}
	return c, resources
}

// checkProblems checks that each problem starts with the corresponding text.
func checkProblems(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got the problems\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func digest(t failer, r *model.Resources) string {
	t.Helper()
	b, err := bundle.Encode(r)
	if err != nil {
		t.Fatalf("%v", err)
	}
	return b.Digest().String()
}

func routeFile(path string) string {
	return "server:\n  reverse_proxy:\n    - {path: " + path + ", port: 3000}\n"
}

func routeNames(r *model.Resources) string {
	var names []string
	for name := range r.Routes {
		names = append(names, name)
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func inUTF16(text string) string {
	out := []byte{0xFF, 0xFE}
	for _, unit := range utf16.Encode([]rune(text)) {
		out = append(out, byte(unit), byte(unit>>8))
	}
	return string(out)
}

func TestSingleFileIsUnchanged(t *testing.T) {
	const text = "# include: nothing\r\ncluster: a\r\nserver: {reverse_proxy: [{respond: {body: '${A} $${A} variables: x'}}]}"
	tree{"only/a.yaml": text}.enter(t)
	for _, path := range []string{"only/a.yaml", "only"} {
		if c, _ := mustParse(t, Options{}, path); string(c.Data) != text {
			t.Errorf("%s: got %q, want %q", path, c.Data, text)
		}
	}
}

func TestSelectedFiles(t *testing.T) {
	a, b, other := routeFile("/a"), routeFile("/b"), routeFile("/other")
	for name, test := range map[string]struct {
		files tree
		paths string
	}{
		"several":   {tree{"a": a, "b": b}, "a b a ./b"},
		"directory": {tree{"d/a.yaml": a, "d/b.yml": b, "d/c.txt": other, "d/sub.yaml/c.yaml": other}, "d"},
		"backups": {tree{
			"m": "include: [d/*]", "d/a.yaml": a, "d/b": b, "d/a.yaml~": a, "d/.a.yaml.swp": "\x00", "d/#a.yaml#": a,
			"d/.#a.yaml": "-> nowhere", "d/a.yaml.bak": a, "d/a.yaml.orig": a,
		}, "m"},
		"Kubernetes volume": {tree{
			"m": "include: [d, d/*/*.yaml]", "d/..2026/a.yaml": a, "d/..2026/b.yaml": b, "d/..old/c.yaml": other,
			"d/..data": "-> ..2026", "d/a.yaml": "-> ..data/a.yaml", "d/b.yaml": "-> ..data/b.yaml",
		}, "m"},
		"nested":             {tree{"m": "include: x/a", "x/a": a + "include: [../y/b]", "y/b": b}, "m"},
		"diamond":            {tree{"m": "include: [a, b]", "a": a + "include: [b]", "b": b}, "m"},
		"pattern and itself": {tree{"a.yaml": a + "include: ['*.yaml']", "b.yaml": b}, "a.yaml"},
		"brackets in a directory": {
			tree{"[x]/m": "include: [t/*/r]", "[x]/t/1/r": a, "[x]/t/2/r": b, "[x]/t/3/s": other, "[x]/t/file": ""}, "[x]/m",
		},
		"empty files": {tree{"m": "include: [a, b, c, d]", "a": a, "b": b, "c": "", "d": "---\n# none yet"}, "m"},
		"encodings": {
			tree{"m": "\uFEFFinclude:\r\n- a\r\n- b\r\n", "a": inUTF16(a), "b": strings.ReplaceAll(b, "\n", "\r")}, "m",
		},
		"variable in a path": {tree{"m": a + "variables: {E: b}\ninclude: ['${E}']", "b": b}, "m"},
	} {
		t.Run(name, func(t *testing.T) {
			test.files.enter(t)
			if _, r := mustParse(t, Options{}, strings.Fields(test.paths)...); routeNames(r) != "/a /b" {
				t.Errorf("got the routes %s, want /a /b", routeNames(r))
			}
		})
	}
}

func TestProblemsNameTheirFileAndLine(t *testing.T) {
	a := routeFile("/a")
	for name, test := range map[string]struct {
		files tree
		want  []string
	}{
		"invalid value": {
			tree{"m": a + "include: [r/b]", "r/b": "\n" + routeFile("/b") + "    - path: /c\n\n      port: high\n"},
			[]string{`r/b:7: server.reverse_proxy[1].port: "high" is not valid here`},
		},
		"syntax": {tree{"m": a + "include: [b]", "b": "server:\n\tport: 1"}, []string{"b:2: "}},
		"stray character next to a variable": {
			tree{"m": "variables: {A: 1}\nserver:\n  host:\u00a0a\n  port: ${A}\n"}, []string{"m:3: unexpected no-break space"},
		},
		"unquoted variable": {
			tree{"m": "variables: {A: 1}\nserver:\n  port: ${A}\n  trusted_proxies: [${A}]"},
			[]string{`m:4: "${A}" is an unfilled placeholder`},
		},
		"setting twice": {
			tree{"m": "include: [b]\n" + a + "  port: 1", "b": "#\nserver:\n  port: 1"},
			[]string{"b:3: server.port: is also set at m:5"},
		},
		"list and mapping": {
			tree{"m": "include: [b]\n" + a, "b": "server: {reverse_proxy: {path: /b}}"},
			[]string{"b:1: server.reverse_proxy: is also set at m:3"},
		},
		"route twice": {
			tree{"m": "include: [b]\n" + a, "b": routeFile("/b") + "    - {path: /a, port: 4000}"},
			[]string{"b:4: server.reverse_proxy[1]: the route /a is also defined at m:4"},
		},
		"overlapping hosts": {
			tree{"m": "include: [b]\n" + routeFile("/a, hosts: [x, y]"), "b": routeFile("/a, hosts: [y]")},
			[]string{`b:3: server.reverse_proxy[0].hosts: "y" already has a route for /a on m:4: `},
		},
		"name twice": {
			tree{"m": "include: [b]\n" + routeFile("/a, name: n"), "b": routeFile("/b, name: n")},
			[]string{"b:3: server.reverse_proxy[0].name: the route on m:4 already has the name"},
		},
		"cycle": {
			tree{"m": a + "include: [b]", "b": "include: [c]", "c": "\ninclude: [link]", "link": "-> m"},
			[]string{"c:2: include: include cycle: c includes link"},
		},
		"itself":        {tree{"m": a + "include: [m]"}, []string{"m:4: include: include cycle"}},
		"missing file":  {tree{"m": a + "include: [b]"}, []string{"m:4: include: cannot read b: no such file"}},
		"dangling link": {tree{"m": a + "include: [d/*]", "d/b": "-> gone"}, []string{"m:4: include: cannot read d/b"}},
		"no match":      {tree{"m": a + "include: [d/*]"}, []string{`m:4: include: warning: no file matches "d/*"`}},
		"double star":   {tree{"m": a + "include: ['**/a']"}, []string{`m:4: include: cannot read "**/a": ** is not supported`}},
		"device":        {tree{"m": a + "include: [" + os.DevNull + "]"}, []string{"m:4: include: cannot read /dev/null: not a"}},
		"not a config":  {tree{"m": a + "include: [b]", "b": "password: hunter2"}, []string{"b:1: not a PyServe"}},
	} {
		t.Run(name, func(t *testing.T) {
			test.files.enter(t)
			_, _, problems := parse(t, Options{}, "m")
			checkProblems(t, problems, test.want...)
		})
	}
}

func TestPathsAreRelativeToTheirFile(t *testing.T) {
	const route = `server:
  reverse_proxy:
    - path: /NAME
      port: 1
      ip: {allow_file: allow.txt}
      error_pages: {503: down.html}
      request_headers: {set: {X-A: {file: ./token}, file: token}}
`
	files := tree{"top/m": "include: [a/r, ../b/r]"}
	for dir, n := range map[string]string{"top/a": "1", "b": "2"} {
		files[dir+"/r"] = strings.Replace(route, "NAME", n, 1)
		files[dir+"/allow.txt"], files[dir+"/down.html"], files[dir+"/token"] = "192.0.2."+n, "page "+n, "token "+n
	}
	files["b/r"] += "extensions: [{type: routing, source: ext.yaml}]"
	files["b/ext.yaml"] = "type: routing\nconfig: {regex_locations: {/legacy: {return: 200 OK}}}"
	files.enter(t)
	c, r := mustParse(t, Options{}, "top/m")
	var got []string
	config.Parse(c.Data, func(name string) ([]byte, error) {
		if !strings.HasPrefix(name, "\x00") { // a NUL marks a lookup in the stored files
			got = append(got, name)
		}
		return nil, os.ErrNotExist
	})
	slices.Sort(got)
	want := strings.Fields("../b/allow.txt ../b/down.html ../b/ext.yaml ../b/token a/allow.txt a/down.html a/token")
	if !slices.Equal(got, want) {
		t.Errorf("got the files %q, want %q", got, want)
	}
	if !r.Secrets["token 1"] || !r.Secrets["token 2"] {
		t.Errorf("got the secrets %v, want both tokens", r.Secrets)
	}
	if got := strings.Count(string(c.Data), "file: token}"); got != 2 {
		t.Errorf("a header named file was rewritten:\n%s", c.Data)
	}
}

func TestLimits(t *testing.T) {
	many := tree{"m": "include: [d]"}
	for i := range MaxFiles {
		many["d/"+strconv.Itoa(i)+".yaml"] = "server: {reverse_proxy: []}"
	}
	half := "#" + strings.Repeat("x", MaxBytes/2)
	aliases := "variables:\nx-0: &a0 " + strings.Repeat("x", 1<<16) + "\n"
	for i := range 12 {
		n, next := strconv.Itoa(i), strconv.Itoa(i+1)
		aliases += "x-" + next + ": &a" + next + " [*a" + n + ", *a" + n + "]\n"
	}
	for want, files := range map[string]tree{
		"too many config files (limit 1000)": many,
		"config files exceed":                {"m": "include: [a]\n" + half, "a": half},
		"expanding variables and aliases":    {"m": aliases + "server: {host: *a12}"},
		"after expanding variables": {
			"m": "variables: {A: " + strings.Repeat("x", 1<<16) + "}\nserver: {host: '" + strings.Repeat("${A}", 1<<16) + "'}",
		},
	} {
		t.Run(want, func(t *testing.T) {
			files.enter(t)
			if _, r, problems := parse(t, Options{}, "m"); r != nil || len(problems) != 1 || !strings.Contains(problems[0], want) {
				t.Errorf("got %.300q, want one error with %q", problems, want)
			}
		})
	}
}
