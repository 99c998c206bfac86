package yamltext

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
)

// wantProblems compares all problems of a document, written as "LINE: message".
func wantProblems(t *testing.T, document, want string) {
	t.Helper()
	root, problems := Parse([]byte(document))
	var lines []string
	for _, p := range problems {
		lines = append(lines, fmt.Sprintf("%d: %s", p.Line, p.Message))
	}
	if got := strings.Join(lines, "\n"); got != want || root != nil {
		t.Errorf("problems of\n%s\ngot:\n%s\nwant:\n%s", document, got, want)
	}
}

func TestDocumentsThatAreNotText(t *testing.T) {
	for name, test := range map[string]struct{ document, want string }{
		"zero byte": {"server:\n  a\x00b", "2: character U+0000 is not allowed in a config: check that this is a text file"},
		"program":   {"\x7fELF\x02\x01", "1: character U+007F is not allowed in a config: check that this is a text file"},
		"latin 1":   {"server:\n  host: caf\xe9\n", "2: byte 0xE9 is not valid UTF-8 ('é' in Windows-1252): save the file as UTF-8"},
		"UTF-16":    {"\xff\xfes\x00s", "1: the file is truncated UTF-16: save it as UTF-8"},
		"UTF-32":    {"\xff\xfe\x00\x00s\x00\x00\x00", "1: the file is UTF-32: save it as UTF-8"},
		"late BOM":  {"a: \uFEFF", "1: invisible byte order mark (U+FEFF): remove it"},
	} {
		t.Run(name, func(t *testing.T) { wantProblems(t, test.document, test.want) })
	}
}

func TestLargestDocument(t *testing.T) {
	document := bytes.Repeat([]byte("#"), MaxBytes+1)
	wantProblems(t, string(document), fmt.Sprintf("1: config too large: %d bytes (limit 10 MiB)", len(document)))
}

func TestSyntaxErrors(t *testing.T) {
	for name, test := range map[string]struct{ document, want string }{
		"tab": {"server:\n  port: 80\n\thost: a\n", "3: tab in indentation: use spaces"},
		"tab in a list": {"server:\n  reverse_proxy:\n  \t- path: /\n\t  port: 1\n",
			"3: tab in indentation: use spaces"},
		"wrong indentation": {"server:\n  host: a\n  reverse_proxy:\n    - path: /a\n      port: 1\n   - path: /b\n",
			"6: unexpected content in mapping: check its indentation and quotes"},
		"wrong indentation in a list": {"server:\n  reverse_proxy:\n    - path: /a\n    port: 1\n",
			`4: unexpected content in list: check its indentation, and begin each item with "- "`},
		"after a quote": {"server:\n  host: \"a\" b\n", "2: unexpected content in mapping: check its indentation and quotes"},
		"two colons":    {"server:\n  host: a: b\n", `2: unexpected ": ": quote text that contains ": ", or check the indentation`},
		"open bracket":  {"server:\n  trusted_proxies: [10.0.0.0/8\n  port: 80\n", `2: unclosed "[" or missing comma`},
		"open brace":    {"server:\n  reverse_proxy:\n    - {path: /a\n    - {path: /b}\n", `3: unclosed "{" or missing comma`},
		"open quote":    {"server:\n  host: \"a\n", "2: unterminated quoted string"},
		"quote that ends at the next one": {"server:\n  reverse_proxy:\n    - path: \"/a\n      host: a\n    - path: \"/b\"\n",
			"3: unterminated quoted string"},
		"error after a quote of two lines": {"server:\n  host: 'a\n    b'\n   port: 80\n",
			"4: unexpected content in mapping: check its indentation and quotes"},
		"no colon": {"server:\n  host a\n  port: 80\n", `2: missing colon: use "host: a"`},
		"at sign":  {"server:\n  host: @a\n", "2: a value begins with a character that must be quoted: @, ` or %"},
		"bad escape": {"server:\n  host: \"\\q\"\n",
			`2: unknown escape in double quotes: use "\\" for a backslash, or use single quotes`},
		"bare pattern": {"server:\n  reverse_proxy:\n    - hosts: [*.example.com]\n",
			`3: "*" and "&" begin aliases and anchors: quote text that begins with them`},
		"no anchor": {"server:\n  host: *base\n", `2: the alias "*base" is not defined: define it with "&base" above, or quote it`},
		"two documents": {"server: {}\n---\nserver: {}\n",
			`2: multiple YAML documents: use a single document, without "---" separators`},
		"broken second": {"server: {}\n---\nserver: [\n", `3: a value is missing or begins with a character that needs quotes`},
	} {
		t.Run(name, func(t *testing.T) { wantProblems(t, test.document, test.want) })
	}
}

func TestSyntaxErrorInALargeDocument(t *testing.T) {
	document := "server:\n  reverse_proxy:\n" + strings.Repeat("    - {path: /a}\n", 5000) + "   - {path: /b}\n" +
		strings.Repeat("    - {path: /a}\n", 5000)
	wantProblems(t, document, "5003: unexpected content in mapping: check its indentation and quotes")
}
