package yamltext

import (
	"os"
	"testing"
)

func TestCharactersAndPlaceholdersOfOtherPrograms(t *testing.T) {
	const filled = " is an unfilled placeholder: replace it with the value, or declare it under variables and use \"${NAME}\" in quotes"
	for name, test := range map[string]struct{ document, want string }{
		"no-break space": {"server:\n  port:\u00a080\n  host: a\n",
			"2: unexpected no-break space (U+00A0) after port: use the ASCII character"},
		"each of them": {"server:\n  port:\u202f80\n  host:\u3000a\n  timeouts: {}\n",
			"2: unexpected narrow no-break space (U+202F) after port: use the ASCII character\n" +
				"3: unexpected full-width space (U+3000) after host: use the ASCII character"},
		"full-width colon": {"server：\n  port: 80\n",
			`1: unexpected full-width colon (U+FF1A) after server: use the ASCII character and a space (": ")`},
		"smart quotes": {"server:\n  host: “a: b”\n", `2: unexpected smart quote (U+201C) before "a: b": use the ASCII character (")`},
		"dash of a chat": {"server:\n  reverse_proxy:\n    – path: /a\n      port: 1\n",
			`3: unexpected dash (U+2013): use a hyphen and a space ("- ")`},
		"template": {"server:\n  port: {{ .Values.port }}\n  host: ${HOST}\n",
			`2: "{{ .Values.port }}"` + filled + "\n" + `3: "${HOST}"` + filled},
		"lines of Jinja": {"server:\n{% if tls %}\n  port: 80\n{% endif %}\n",
			`2: "{% if tls %}"` + filled + "\n" + `4: "{% endif %}"` + filled},
		"lines of Ruby": {"server:\n<% if tls %>\n  port: 80\n", `2: "<% if tls %>"` + filled},
		"space after a hyphen": {"server:\n  reverse_proxy:\n    -\u00a0path: /a\n      port: 1\n",
			"3: unexpected no-break space (U+00A0): use the ASCII character"},
		"wide indentation": {"server:\n\u3000port: 80\n  host: a\n", "2: unexpected full-width space (U+3000): use the ASCII character"},
		"bullet": {"server:\n  reverse_proxy:\n    • path: /a\n      port: 1\n",
			`3: unexpected bullet (U+2022): use a hyphen and a space ("- ")`},
		"template of a build": {"server:\n  host: @HOST@\n  port: %{port}\n", `2: "@HOST@"` + filled + "\n" + `3: "%{port}"` + filled},
		"comment of JavaScript": {"{\n  // the server\n  \"server\": {\n    \"port\": 80, // plain\n    /* no\n" +
			"     TLS */ \"host\": \"a\"\n  }\n}\n",
			`2: "//" does not begin a comment: use "#"` + "\n" + `4: "//" does not begin a comment: use "#"` +
				"\n" + `5: "/*" does not begin a comment: begin each line with "#"`},
		"missing comma": {"{\"server\": {\n  \"port\": 80 # plain\n  \"host\": \"a\"\n}}\n",
			"2: missing comma at the end of the line"},
		"one brace too many": {"{\"server\": {\n}}\n}\n", `3: "}" has no matching opening bracket: remove it`},
		"tab after a hyphen": {"server:\n  reverse_proxy:\n    -\tpath: /a\n      port: 1\n", `3: unexpected tab after "-": use a space`},
		"not the cause": {"server:\n  # don’t\n  host: a: b\n  port: 1 \u00a0\n",
			`3: unexpected ": ": quote text that contains ": ", or check the indentation`},
		"unknown version": {"%YAML 3.0\n---\nserver: {}\n", `1: "%YAML 3.0" is not supported: use %YAML 1.2, or remove the line`},
		"text before a fence": {"Here it is:\n```yaml\nserver: {}\n```\n",
			"2: unexpected Markdown fence: keep only the lines between the two fences"},
	} {
		t.Run(name, func(t *testing.T) { wantProblems(t, test.document, test.want) })
	}
}

func TestRepairKeepsValidDocuments(t *testing.T) {
	for _, name := range []string{"../../testdata/unused.yaml", "../../testdata/pyserve/mixed.yaml"} {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if r := repair(text); r.out.String() != string(text) {
			t.Errorf("%s was changed", name)
		}
	}
}
