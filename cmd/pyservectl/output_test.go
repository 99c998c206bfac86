package main

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/e2e/testenv"
)

func canonicalJSON(t *testing.T, v any) string {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// keysOf returns all keys of a JSON text, in order.
func keysOf(t *testing.T, data []byte) (keys []string) {
	t.Helper()
	var n yaml.Node
	if err := yaml.Unmarshal(data, &n); err != nil {
		t.Fatal(err)
	}
	var walk func(*yaml.Node)
	walk = func(n *yaml.Node) {
		for i, child := range n.Content {
			if n.Kind == yaml.MappingNode && i%2 == 0 {
				keys = append(keys, child.Value)
			}
			walk(child)
		}
	}
	walk(&n)
	return keys
}

func TestYAMLPreservesStrings(t *testing.T) {
	texts := []string{"true", "3", "null", "~", "", "a: b", "# c", "é\tx", "two\nlines\n", "yes", "1e3", "- x", "'", `"`, "\u009b31m \u202e\ufeff\U000e0041\uffff", strings.Repeat("long \u202e ", 50)}
	var out bytes.Buffer
	if err := format("yaml").print(&out, map[string]any{"texts": texts, "number": 3, "none": nil, "flag": true}); err != nil {
		t.Fatal(err)
	}
	var got struct {
		Texts  []any
		Number int
		None   any
		Flag   bool
	}
	if err := yaml.Unmarshal(out.Bytes(), &got); err != nil {
		t.Fatalf("%v in\n%s", err, out.String())
	}
	if !visible.Is(out.String()) {
		t.Errorf("the output has raw characters: %q", out.String())
	}
	for i, text := range texts {
		if got.Texts[i] != text {
			t.Errorf("%q became %#v", text, got.Texts[i])
		}
	}
	if got.Number != 3 || !got.Flag || got.None != nil {
		t.Errorf("got %+v", got)
	}
}

func TestAge(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		if got := age(time.Time{}); got != "" {
			t.Errorf("for an empty input: %q", got)
		}
		for d, want := range map[time.Duration]string{
			-time.Minute: "0s", 0: "0s", 59 * time.Second: "59s", 60 * time.Second: "1m0s", 61*time.Minute + time.Second: "1h1m",
			47*time.Hour + 59*time.Minute: "47h59m", 48 * time.Hour: "2d0h", 75 * time.Hour: "3d3h",
		} {
			if got := age(time.Now().Add(-d)); got != want {
				t.Errorf("%s ago is %q, want %q", d, got, want)
			}
		}
	})
}

func TestJoinList(t *testing.T) {
	list := []string{"a", "b", "c", "d", "e"}
	for _, tt := range []struct {
		n    int
		all  bool
		want string
	}{{0, false, ""}, {3, false, "a,b,c"}, {5, false, "a,b,c and 2 more"}, {5, true, "a,b,c,d,e"}} {
		if got := joinList(list[:tt.n], tt.all); got != tt.want {
			t.Errorf("%d: %q, want %q", tt.n, got, tt.want)
		}
	}
}

func TestOutputHasNoDeceptiveCharacters(t *testing.T) {
	const text = "a\u009b31m\u202eb\x1b[31m"
	var out bytes.Buffer
	if err := format("json").print(&out, []string{text}); err != nil {
		t.Fatal(err)
	}
	var back []string
	if err := json.Unmarshal(out.Bytes(), &back); err != nil || back[0] != text {
		t.Errorf("%q, %v", back, err)
	}
	change{Action: "created", Kind: "route", Name: text, Details: []string{text}}.print(&out, false)
	printProblems(&out, "a.yaml", []problem{{Line: 1, Message: text}})
	if err := table(&out, []string{"NAME"}, [][]string{{text}}); err != nil {
		t.Fatal(err)
	}
	if !visible.Is(out.String()) || strings.Count(out.String(), `a\x9b31m\u202eb\x1b[31m`) != 4 {
		t.Errorf("got %q", out.String())
	}
}
