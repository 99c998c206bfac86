package config

import (
	"encoding/binary"
	"strings"
	"testing"
)

const plainDocument = `server:
  port: 8080
  reverse_proxy:
    - path: /api
      host: a.internal
      port: 3000
`

func TestEncodingsAndLineEndings(t *testing.T) {
	for name, document := range map[string]string{
		"UTF-16 of Windows":         string(inUTF16(plainDocument, binary.LittleEndian)),
		"UTF-16, the other order":   string(inUTF16(plainDocument, binary.BigEndian)),
		"UTF-16 without a mark":     string(inUTF16(plainDocument, binary.LittleEndian)[2:]),
		"two marks":                 "\uFEFF\uFEFF" + plainDocument,
		"line ends of Windows":      strings.ReplaceAll(plainDocument, "\n", "\r\n"),
		"line ends of old Macs":     strings.ReplaceAll(plainDocument, "\n", "\r"),
		"version 1.2":               "%YAML 1.2\n---\n" + plainDocument,
		"version 1.1":               "\uFEFF# a comment\n%YAML 1.1\r\n---\r\n" + plainDocument,
		"version without a marker":  "%YAML 1.2\n" + plainDocument,
		"end marker":                "---\n" + plainDocument + "...\n",
		"empty second document":     plainDocument + "---\n",
		"empty documents all round": "---\n# Source: a.yaml\n---\n" + plainDocument + "---\n# nothing\n---\n",
		"Markdown fence":            "```\n" + plainDocument + "```\n",
		"Markdown fence, indented":  "  ```yaml title=\"a.yaml\"\n" + plainDocument + "  ```\n",
		"line with a tab alone":     strings.Replace(plainDocument, "  port", "\t\n  port", 1),
		"JSON with last commas": `{"server": {"port": 8080, "reverse_proxy": [{"path": "/api", "host": "a.internal", ` +
			`"port": 3000,},],},}`,
		"Markdown fence of YAML": "\n```yaml\r\n" + plainDocument + "```",
		"JSON":                   `{"server": {"port": 8080, "reverse_proxy": [{"path": "\/api", "host": "a.internal", "port": 3000}]}}`,
		"JSON with tabs": "{\n\t\"server\": {\n\t\t\"port\":8080,\n\t\t\"reverse_proxy\":[\n" +
			"\t\t\t{\"path\":\"\\/api\",\"host\":\"a.internal\",\"port\":3000}\n\t\t]\n\t}\n}\n",
	} {
		t.Run(name, func(t *testing.T) {
			r := mustParse(t, document, nil)
			if got := outline(r); got != "/api -> a.internal:3000" || r.Listener.Port != 8080 {
				t.Errorf("got %s, port %d", got, r.Listener.Port)
			}
		})
	}
}

func TestJSONEscapes(t *testing.T) {
	r := mustParse(t, `{"server": {"reverse_proxy": [{"path": "/", "respond": {"body": "a\/b \ud83d\ude00 \\/"}}]}}`, nil)
	if got := r.Routes["/"].Respond.Body; got != `a/b 😀 \/` {
		t.Errorf("the body is %q", got)
	}
}

// yaml.v3 treats some characters as line breaks that editors do not, which ends a comment early.
func TestUnicodeLineSeparators(t *testing.T) {
	document := "server:\n  port: 80 # plain\u2028  host: a\n  reverse_proxy: [{}]\n"
	wantProblems(t, document, nil, "2: warning: invisible line separator (U+2028) in this line: remove it")
}

// Quoted text, comments and block scalars remain unchanged.
func TestOddCharactersInQuotedText(t *testing.T) {
	r := mustParse(t, "# “a”:\u00a0b {{ c }}\n"+
		routeEntry("respond:\n  body: |\n    “a”:\u00a0b\n    {{ c }} <% d %>\n  content_type: \"text\\/plain\""), nil)
	if got, want := r.Routes["/"].Respond.Body, "“a”:\u00a0b\n{{ c }} <% d %>\n"; got != want {
		t.Errorf("the body is %q, want %q", got, want)
	}
}

func TestOddCharactersAndPlaceholdersInValues(t *testing.T) {
	const at, filled = "3: server.reverse_proxy[0].", " is an unfilled placeholder: " +
		"replace it with the value, or declare it under variables and use \"${NAME}\" in quotes"
	for written, want := range map[string]string{
		"{path: /api\u00a0}":              at + `path: unexpected no-break space (U+00A0) after "/api": remove it`,
		"path: /a\u200bb":                 at + `path: unexpected zero-width space (U+200B) after "/a": remove it`,
		"{match: regex, path: \u2009^/a}": at + `path: warning: unexpected wide space (U+2009) before "^/a": remove it`,
		"path: “/shop”":                   at + `path: unexpected smart quote (U+201C) before "/shop": use the ASCII character (")`,
		"{hosts: [‘a.example.com’], port: 1}": at +
			`hosts[0]: unexpected smart quote (U+2018) before "a.example.com": use the ASCII character (')`,
		"po\u200brt: 80": at[:len(at)-1] + ": unexpected zero-width space (U+200B) in this key: remove it",
		"“port”: 80": at[:len(at)-1] +
			`: unexpected smart quote (U+201C) before this key: use the ASCII character (")`,
		"{path: /a, port：80}": at[:len(at)-1] +
			`: unexpected full-width colon (U+FF1A) after port: use the ASCII character (:)`,
		`path: "/${PREFIX}/api"`:          at + `path: "${PREFIX}"` + filled,
		"host: $API_HOST":                 at + `host: "$API_HOST"` + filled,
		"port: '{{ port }}'":              at + `port: "{{ port }}"` + filled,
		"host: {$HOST}":                   at + `host: "{$HOST}"` + filled,
		"port: {env.PORT}":                at + `port: "{env.PORT}"` + filled,
		"port: <%= port %>":               at + `port: "<%= port %>"` + filled,
		`{match: regex, path: "^/api\b"}`: at + `path: in double quotes \b is a control character: use single quotes`,
		`{ssl: true, port: 443, tls: {ca_file: "C:\new\both.pem"}}`: at +
			`tls.ca_file: in double quotes \n and \b are control characters: use single quotes`,
	} {
		wantProblems(t, routeEntry(written), nil, want)
	}
	wantProblems(t, "server: {reverse_proxy: [{}]}\nssl: {enabled: true, cert_file: \"C:\\new.pem\", key_file: “a”}", nil,
		`2: ssl.cert_file: in double quotes \n is a control character: use single quotes`,
		`2: ssl.key_file: unexpected smart quote (U+201C) before the value: use the ASCII character (")`)
	wantProblems(t, "server:\n  port: 80\n\u00a0\u00a0host: a\n", nil,
		`3: unexpected no-break space (U+00A0) before this key: use the ASCII character (" ")`)
	const space = ` unexpected no-break space (U+00A0) before this key: use the ASCII character (" ")`
	wantProblems(t, "server:\n\u00a0port: 80\n\u00a0port: 81\n", nil, "2:"+space, "3:"+space) // and no duplicate key
	// Valid dollar signs and braces.
	mustParse(t, routeEntry(`{match: regex, path: '^/(a$|\$metadata$|x{2})'}`), nil)
	mustParse(t, routeEntry(`path: /odata/$metadata`), nil)
}

// Smart quotes may be intentional, as in a page body, but most come from a word processor.
func TestTextInSmartQuotes(t *testing.T) {
	const warning = `: contains literal smart quotes: use ASCII quotes (") if they are not part of the text`
	for written, at := range map[string]string{
		"name: “shop”":                        "name",
		"headers: {X-V: “2”}":                 "headers.X-V",
		"response_headers: {set: {X: ‘a b’}}": "response_headers.set.X",
		"respond: {body: “ok”}":               "respond.body",
	} {
		r, problems := parse([]byte(routeEntry(written)), memory(nil), today)
		if want := "3: server.reverse_proxy[0]." + at + ": warning" + warning; r == nil || joined(problems) != want {
			t.Errorf("%s: %q, want %q", written, joined(problems), want)
		}
	}
	mustParse(t, routeEntry(`respond: {body: "“ok”"}`), nil)
}
