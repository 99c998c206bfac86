package source

import (
	"maps"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/config"
)

func environment(values map[string]string) func(string) string {
	return func(name string) string { return values[name] }
}

func TestPrecedence(t *testing.T) {
	tree{
		"m": "variables: {A: default, B: default, C: default, D: default, E: default, F: default}\n" +
			"server: {reverse_proxy: [{respond: {body: '${A} ${B} ${C} ${D} ${E} ${F}'}}]}",
		"1.env":  "A=first\nB=first\nC=first\nUNUSED=1",
		"2.yaml": "A: second\nB: second",
	}.enter(t)
	_, r := mustParse(t, Options{
		Vars: []string{"A=old", "A=flag=1"}, VarFiles: []string{"1.env", "2.yaml"},
		Getenv: environment(map[string]string{"A": "env", "B": "env", "C": "env", "D": "env", "F": ""}),
	}, "m")
	if got, want := r.Routes["/"].GetRespond().GetBody(), "flag=1 second first env default default"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestSubstitutionEqualsTheWrittenValue compares routes that use the variable V with routes that do not.
func TestSubstitutionEqualsTheWrittenValue(t *testing.T) {
	for _, test := range []struct{ value, with, without string }{
		{"3000", `port: "${V}"`, `port: 3000`},
		{"true", `port: 1, preserve_host: "${V}"`, `port: 1, preserve_host: true`},
		{"off", `port: 1, compression: "${V}"`, `port: 1, compression: off`},
		{"true", `port: 1, compression: "${V}"`, `port: 1, compression: true`},
		{"true", `port: 1, request_headers: {set: {A: "${V}"}}`, `port: 1, request_headers: {set: {A: "true"}}`},
		{"false", `port: 1, headers: {A: "${V}"}`, `port: 1, headers: {A: "false"}`},
		{"5", `port: 1, timeouts: {connect: "${V}s"}`, `port: 1, timeouts: {connect: 5s}`},
		{"010", `respond: {body: "${V}"}`, `respond: {body: "010"}`},
		{"null", `respond: {body: "${V}"}`, `respond: {body: "null"}`},
		{"x\"}}, {path: /b", `respond: {body: "${V}"}`, `respond: {body: 'x"}}, {path: /b'}`},
		{"${V} $${V}", `respond: {body: "${V}"}`, `respond: {body: "${V} $${V}"}`},
		{"x", `respond: {body: "$${V} $V $$ $2y$10$A ${v}"}`, `respond: {body: "${V} $V $$ $2y$10$A ${v}"}`},
		{"x", `port: 1, response_headers: {set: {A: "$${V}"}}`, `port: 1, response_headers: {set: {A: {literal: "${V}"}}}`},
		{"x", `redirect: {to: "https://${V}.${host}$request_uri"}`, `redirect: {to: "https://x.${host}$request_uri"}`},
	} {
		t.Run(test.with, func(t *testing.T) {
			tree{
				"with":    "variables: {V: }\nserver: {reverse_proxy: [{" + test.with + "}]}",
				"without": "server: {reverse_proxy: [{" + test.without + "}]}",
			}.enter(t)
			c, got := mustParse(t, Options{Vars: []string{"V=" + test.value}}, "with")
			if _, want := mustParse(t, Options{}, "without"); digest(t, got) != digest(t, want) {
				t.Errorf("got\n%swant %s", c.Data, test.without)
			}
		})
	}
}

func TestVariableProblems(t *testing.T) {
	const uses = "\nserver:\n  reverse_proxy:\n    - respond: {body: '${A}'}\n      path: /${A}\n"
	for _, test := range []struct{ text, assignment, want string }{
		{"variables: {A: }" + uses, "", "m:1: variables.A: required variable is not set"},
		{"variables: {A: }" + uses, "A=", "m:1: variables.A: required variable is empty"},
		{"variables: {A: a, B: }" + uses, "", "m:1: variables.B: required variable is not set"},
		{"variables: {A: a}" + uses, "AA=1", "m:1: warning: --var AA has no effect: did you mean A?"},
		{"variables: {A: a}" + uses + "      name: ${B_C}", "", "m:6: server.reverse_proxy[0].name: undeclared variable ${B_C}"},
		{"variables: {A: a}" + uses + "      name: ${A:-x}", "", "m:6: server.reverse_proxy[0].name: shell syntax"},
		{"variables: {A: a, B: }" + uses + "      priority: ${B}", "B=1\n2\n3", "m:6: server.reverse_proxy[0].priority: "},
		{"variables: {A: a, lower: a}" + uses, "", `m:1: variables: invalid variable name "lower"`},
		{"variables: {A: a, PYSERVE_CONTEXT_DATA: }" + uses, "", "m:1: variables: names that begin with PYSERVE_"},
		{"variables: {A: [a]}" + uses, "", "m:1: variables.A: the default must be"},
		{"variables: {A: a, B: '${A}'}" + uses, "", "m:1: variables.B: a default cannot refer"},
		{"variables: [A]" + uses, "", "m:1: variables: must be a mapping"},
		{"include: b\nvariables: {A: a}" + uses, "", "b:1: variables.A: has a different default at m:2"},
	} {
		t.Run(test.want, func(t *testing.T) {
			tree{"m": test.text, "b": "variables: {A: b}"}.enter(t)
			var o Options
			if test.assignment != "" {
				o.Vars = []string{test.assignment}
			}
			_, _, problems := parse(t, o, "m")
			checkProblems(t, problems, test.want)
		})
	}
}

func TestVariableFiles(t *testing.T) {
	want := map[string]string{"A": "a b", "B": "$2y$10$x#y", "C": "", "D": "1\n2", "E": "010"}
	const dotenv = "# comment\n\nexport A=a b  # comment\n  B = '$2y$10$x#y' # it's\nC= # none\nD=\"1\\n2\"\nE=1\nE=010"
	for name, text := range map[string]string{
		".env":       dotenv,
		"crlf":       "\uFEFF" + strings.ReplaceAll(dotenv, "\n", "\r\n") + "\r\n",
		"utf16":      inUTF16(dotenv),
		"multi-line": "A=\"a b\"\r\nB=$2y$10$x#y\r\nC=\r\nD='1\r\n2'\r\nE=010",
		"v.yaml":     "# comment\nA: a b\nB: $2y$10$x#y\nC:\nD: \"1\\n2\"\nE: 010\n",
		"pipe":       `{"A": "a b", "B": "$2y$10$x#y", "C": null, "D": "1\n2", "E": "010"}`,
	} {
		if got, err := parseVarFile(name, []byte(text)); err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"A='1\n2'\nhunter2":      "f:3: expected NAME=VALUE",
		"A=1\nB=\"hunter2\nC=1":  "f:2: B: missing closing quote",
		"A='hunter2'x":           "f:1: A: unexpected text",
		"A=“hunter2”":            "f:1: A: value in smart quotes",
		"A: 1\nB: {C: hunter2}":  "f:2: expected NAME: VALUE",
		"A: 1\nA: hunter2":       "f:2: duplicate name",
		"A: 1\nB: *hunter2 \"\n": "f:2: invalid YAML",
	} {
		_, err := parseVarFile("f", []byte(text))
		if err == nil || !strings.HasPrefix(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v, want %s", text, err, want)
		}
	}
}

func FuzzVariableFile(f *testing.F) {
	for _, seed := range []string{"export A='b' # c\n", "A=\"\\\"\n\"", "A: b\n", "{\"A\": 1}", "\uFEFFA=\r\n", "A=\"\\"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if values, err := parseVarFile("f", []byte(text)); (values == nil) == (err == nil) {
			t.Errorf("%q: got %q and %v, want either values or an error", text, values, err)
		}
	})
}

func TestEnvSecret(t *testing.T) {
	tree{"m": "server: {reverse_proxy: [{port: 1, request_headers: {set: {A: {env: API_TOKEN}}}}]}"}.enter(t)
	c, r := mustParse(t, Options{Getenv: environment(map[string]string{"API_TOKEN": "hunter2"}), Trust: Published}, "m")
	if got := config.SecretsOf(c.Data, r); !got["hunter2"] {
		t.Errorf("got the secrets %v, want the value of API_TOKEN", got)
	}
	_, _, problems := parse(t, Options{}, "m")
	checkProblems(t, problems, "m:1: server.reverse_proxy[0].request_headers.set.A.env: the environment variable API_TOKEN is unset")

	t.Setenv("API_TOKEN", "hunter2")
	if r, _ := config.Parse(c.Data, nil); r != nil {
		t.Error("the parser read its own environment")
	}
}

// TestConfigCannotRevealCredentials checks that neither the document, nor a problem, nor a value that is not marked
// as secret contains a credential of the job.
func TestConfigCannotRevealCredentials(t *testing.T) {
	const secret = "hunter2"
	env := map[string]string{
		"PYSERVE_CONTEXT_DATA": secret, "GITHUB_TOKEN": secret, "DATABASE_URL": "db://u:" + secret + "@h", "OTHER": secret,
		"API_KEY_PROD": secret, "MYSQL_PWD": secret, "DOCKER_AUTH_CONFIG": secret,
	}
	body := func(value string) string { return "server: {reverse_proxy: [{respond: {body: " + value + "}}]}" }
	route := func(option string) string { return "server: {reverse_proxy: [{port: 1, " + option + "}]}" }
	type attempt struct {
		trust Trust // the highest trust at which it must fail
		text  string
	}
	attempts := []attempt{
		{Trusted, "variables: {PYSERVE_CONTEXT_DATA: }\n" + body("'${PYSERVE_CONTEXT_DATA}'")},
		{Trusted, "variables:\n" + body("'${OTHER}'")},
		{Trusted, body("{env: PYSERVE_CONTEXT_DATA}")},
		{Trusted, body("{env: pyserve_context_data}")},
		{Trusted, "variables: {A: PYSERVE}\n" + body("{env: '${A}_CONTEXT_DATA'}")},
		{Trusted, body(`{file: "\0env:OTHER"}`)},
		{Trusted, route("host: {env: OTHER}")},
		{Trusted, "include: [../context.yaml]"},
		{Trusted, "include: [../job.env]"},
		{Trusted, "extensions: [{type: routing, source: ../context.yaml}]"},
		{Trusted, route("ip: {allow_file: ../job.env}")},
		{Trusted, route("auth: {basic: {users_file: ../context.yaml}}")},
		{Trusted, route("auth: {jwt: {jwks_file: ../context.yaml, issuer: a, audience: b}}")},
		{Trusted, route("ssl: true, tls: {ca_file: ../context.yaml}")},
		{Published, "variables: {GITHUB_TOKEN: }\n" + route("host: '${GITHUB_TOKEN}'")},
		{Published, "variables: {API_KEY_PROD: }\ninclude: ['${API_KEY_PROD}']"},
		{Published, "variables: {MYSQL_PWD: }\ninclude: ['${MYSQL_PWD}']"},
		{Published, "variables: {DOCKER_AUTH_CONFIG: }\ninclude: ['${DOCKER_AUTH_CONFIG}']"},
		{Published, "variables: {GITHUB_TOKEN: x}\ninclude: ['${GITHUB_TOKEN}']"},
		{Published, "variables: {DATABASE_URL: }\n" + body("'${DATABASE_URL}'")},
		{Untrusted, "variables: {OTHER: }\n" + body("'${OTHER}'")},
		{Untrusted, body("{env: OTHER}")},
		{Untrusted, "include: [../other.yaml]"},
		{Untrusted, "include: [../*.yaml]"},
		{Untrusted, "include: [up/*]"},
		{Untrusted, "include: [up]"},
		{Untrusted, "include: [link.yaml]"},
		{Untrusted, body("{file: ../job.env}")},
		{Untrusted, body("{file: up/job.env}")},
		{Untrusted, body("{file: .git/config}")},
	}
	tree{
		"context.yaml": "cluster: " + secret + "\nendpoints: [a:1]\nkey: |\n  " + secret + "\n", "job.env": "A=" + secret,
		"other.yaml": body(secret), secret + ".yaml": "{", "repository/.git/config": secret,
		"repository/up": "-> ..", "repository/link.yaml": "-> ../other.yaml", "repository/link.env": "-> ../job.env",
	}.enter(t)
	t.Chdir("repository")
	for _, a := range attempts {
		tree{"m": a.text}.write(t, ".")
		for trust := a.trust; trust <= Untrusted; trust++ {
			c, r, problems := parse(t, Options{Getenv: environment(env), Trust: trust}, "m")
			if shown := string(c.Data) + strings.Join(problems, "\n"); r != nil || strings.Contains(shown, secret) {
				t.Errorf("trust %d: %s\ngot valid = %t and\n%s\nwant an error without the secret", trust, a.text, r != nil, shown)
			}
		}
	}
	if _, err := Load([]string{"m"}, Options{VarFiles: []string{"link.env"}, Trust: Untrusted}); err == nil {
		t.Error("a variable file that links outside the working directory was read")
	}
	tree{"m": "include: [sub/*.yaml]", "sub/r.yaml": body("{file: token}"), "sub/token": "t"}.write(t, ".")
	mustParse(t, Options{Trust: Untrusted}, "m")
}
