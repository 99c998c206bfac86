package terminal

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestWrap(t *testing.T) {
	for _, tt := range []struct {
		name       string
		width      int
		line, want string
	}{
		{"fits exactly", 7, "one two", "one two"},
		{"hanging indent", 14, "  one two three four", "  one two\n    three four"},
		{"colors have no width", 7, "\x1b[31mone\x1b[0m two six", "\x1b[31mone\x1b[0m two\n  six"},
		{"wide characters", 10, "日本語 日本語", "日本語\n  日本語"},
		{"combining marks", 9, "cafe\u0301 cafe\u0301", "cafe\u0301 cafe\u0301"},
		{"long word", 10, "see https://example.com/a now", "see\nhttps://example.com/a\n  now"},
		{"long list", 16, "to a.test,b.test,c.test", "to a.test,\n  b.test,c.test"},
		{"prompt", 12, "Apply it? Type yes: ", "Apply it?\n  Type yes: "},
		{"command line", 10, "  pyservectl why to  # a, b", "  pyservectl why to  # a, b"},
		{"command in a sentence", 30, "it failed; run pyservectl node revoke n1 to remove it",
			"it failed; run\n  pyservectl node revoke n1 to\n  remove it"},
		{"long command", 20, "run pyservectl why 'a, to b' --team x; then wait",
			"run\npyservectl why 'a, to b' --team x;\n  then wait"},
		{"IPv6 argument", 20, "run pyservectl why [::1]:80 to see it", "run\npyservectl why [::1]:80\n  to see it"},
		{"error prefix", 16, "pyservectl: no such route", "pyservectl: no\n  such route"},
		{"last column", 40, "reason    the route has no healthy backend left",
			"reason    the route has no healthy\n          backend left"},
		{"narrow last column", 30, "  --data-dir DIR   directory for all state",
			"  --data-dir DIR\n        directory for all\n        state"},
	} {
		if got := Wrap(tt.line, tt.width); got != tt.want {
			t.Errorf("%s: Wrap(%q, %d) = %q, want %q", tt.name, tt.line, tt.width, got, tt.want)
		}
	}
}

func TestWrapKeepsWordsAndFits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		line := rapid.StringMatching(`( {1,9}[a日é:]{1,8}){1,30}`).Draw(t, "line")
		width := rapid.IntRange(16, 100).Draw(t, "width")
		got := Wrap(line, width)
		if fmt.Sprint(strings.Fields(got)) != fmt.Sprint(strings.Fields(line)) {
			t.Fatalf("the words changed: %q", got)
		}
		for part := range strings.SplitSeq(got, "\n") {
			if Len(part) > width {
				t.Fatalf("%q has %d columns", part, Len(part))
			}
		}
	})
}

func TestTable(t *testing.T) {
	head := []string{"NAME", "LISTEN", "STATE", "NOTE"}
	rows := [][]string{
		{"東京", "[2001:db8::1]:8080", "ready", "slow"},
		{"n2", "", "down", "connection refused, twice in a row"},
	}
	for width, want := range map[int]string{
		80: `
NAME  LISTEN              STATE  NOTE
東京  [2001:db8::1]:8080  ready  slow
n2    -                   down   connection refused, twice in a row
`,
		50: `
NAME  LISTEN              STATE  NOTE
東京  [2001:db8::1]:8080  ready  slow
n2    -                   down
  NOTE: connection refused, twice in a row
`,
		30: `
NAME  STATE  NOTE
東京  ready  slow
  LISTEN: [2001:db8::1]:8080
n2    down
  NOTE: connection refused,
    twice in a row
`,
	} {
		if got := "\n" + Table(head, rows, width); got != want {
			t.Errorf("at %d columns:%s\nwant:%s", width, got, want)
		}
	}
}

func TestFitHelp(t *testing.T) {
	const examples = "  tool run --now  # starts it without any delay"
	const help = `Run the tool, which has
these steps:
  1. it reads the whole file, and
     validates it.

Usage:
  tool run

Examples:
` + examples + "\n"
	const want = `Run the tool, which has these
steps:
  1. it reads the whole file,
     and validates it.

Usage:
  tool run

Examples:
  # starts it without any
  # delay
  tool run --now
`
	if got := fitHelp(help, examples, 30); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestShorten(t *testing.T) {
	for text, want := range map[string]string{"abcdefgh": "abcdefgh", "abcdefghi": "abc…fghi", "一二三四五": "一…四五"} {
		if got := Shorten(text, 8); got != want {
			t.Errorf("Shorten(%q, 8) = %q, want %q", text, got, want)
		}
	}
}

func TestPipeIsNotWrapped(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()

	if got := Fit(w); got != io.Writer(w) {
		t.Errorf("Fit(pipe) = %T, want the pipe", got)
	}
}

func TestWriter(t *testing.T) {
	var screen bytes.Buffer
	w := Fixed(&screen, 8)
	fmt.Fprint(w, "one two six\n")
	fmt.Fprint(Verbatim(w), "one two six\n")
	fmt.Fprint(w, "Sure? ")
	if want := "one two\n  six\none two six\nSure? "; screen.String() != want {
		t.Errorf("screen = %q, want %q", screen.String(), want)
	}
	if got := Height(w, "one two six\n\nunbreakable"); got != 5 {
		t.Errorf("Height = %d, want 5", got)
	}
}
