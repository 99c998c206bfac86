package config

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax"
)

// fileKeys returns the paths of all schema keys that take a file name.
func fileKeys(t *testing.T) (paths []string) {
	var schema map[string]any
	if err := json.Unmarshal(Schema(), &schema); err != nil {
		t.Fatal(err)
	}
	properties(schema, "", func(path string) {
		if syntax.IsFileKey(value{}.Child(path[strings.LastIndexByte(path, '.')+1:], new(yaml.Node))) {
			paths = append(paths, path)
		}
	})
	return paths
}

func TestSecretInPlaceOfAPathIsNotShown(t *testing.T) {
	const ssl = "server: {reverse_proxy: [{hosts: [a.example.com], port: 80}]}\nssl:\n  enabled: true\n  "
	documents := []string{
		ssl + "cert_file: VALUE\n  key_file: VALUE",
		ssl + "certificates: [{cert_file: VALUE, key_file: VALUE}, {cert_file: VALUE, key_file: VALUE}]",
		ssl + "client_auth: {ca_file: VALUE}",
		ssl + "acme: {ca_file: VALUE, eab: {key_id: a, hmac_file: VALUE}}",
		dnsDocument("{names: [a.example.com], rfc2136: {server: ns.example.com, zone: example.com, key: k, secret_file: VALUE}}"),
		"server: {tracing: {endpoint: 'https://a.example', ca_file: VALUE, headers: {X-A: {file: VALUE}}}}",
		"extensions: [{type: routing, source: VALUE}]",
		"server: {serve_static: true}\n" +
			"extensions: [{type: routing, config: {regex_locations: {/: {root: a, index_file: VALUE}}}}]",
		routeEntry("{ssl: true, port: 443, tls: {ca_file: VALUE, cert_file: VALUE, key_file: VALUE}}"),
		routeEntry("auth: {basic: {users_file: VALUE}}"),
		routeEntry("auth: {api_key: {keys_file: VALUE}}"),
		routeEntry("auth: {jwt: {issuer: 'https://id/', audience: a, jwks_file: VALUE}}"),
		routeEntry("ip: {allow_file: VALUE, deny_file: VALUE}"),
		routeEntry("request_headers: {set: {X-A: {file: VALUE}}}"),
		routeEntry("respond: {body: {file: VALUE}}"),
		routeEntry("error_pages: {404: VALUE}"),
	}
	for _, path := range fileKeys(t) {
		key := path[strings.LastIndexByte(path, '.')+1:] + ": VALUE"
		if !slices.ContainsFunc(documents, func(d string) bool { return strings.Contains(d, key) }) {
			t.Errorf("no config has %s", path)
		}
	}
	for _, value := range []string{
		`"-----BEGIN PRIVATE KEY-----\nHUNTER2\n-----END PRIVATE KEY-----\n"`,
		"'-----BEGIN PRIVATE KEY----- HUNTER2 -----END PRIVATE KEY-----'",
		"HUNTER2", "'Bearer HUNTER2'", "eyJhbGci.HUNTER2.c2ln", "/9xK/HUNTER2/Qw==", "/9xK/HUNTER2", "'ann:$2y$05$HUNTER2'", "$HUNTER2",
		"'a${HUNTER2}b'", "“HUNTER2”", "HUNTER2\u00a0", `'{"keys": [{"d": "HUNTER2"}]}'`, "{keys: [{d: HUNTER2}]}", "[HUNTER2]",
	} {
		for _, document := range documents {
			document = strings.ReplaceAll(document, "VALUE", value)
			_, problems := parse([]byte(document), memory(nil), today)
			if got := joined(problems); strings.Contains(got, "HUNTER2") {
				t.Errorf("%s\ngot a message with the secret:\n%s", document, got)
			}
			if got := joined(problems); strings.Contains(got, "unknown key") || !problems.HasErrors() {
				t.Errorf("%s\ngot:\n%s\nwant an error about the file", document, got)
			}
		}
	}
}

func TestMissingFileIsNamedIfItLooksLikeAPath(t *testing.T) {
	for _, name := range []string{"ca.pem", "certs/ca.crt", "./ca", "../tls/ca", "/run/secrets/ca", "/Users/ann/ca"} {
		wantProblems(t, routeEntry("{ssl: true, port: 443, tls: {ca_file: "+name+"}}"), nil,
			`3: server.reverse_proxy[0].tls.ca_file: "`+name+`" cannot be read: file does not exist`)
	}
}

func TestSyntaxErrorDoesNotShowASecretInPlaceOfAPath(t *testing.T) {
	const pem = "-----BEGIN PRIVATE KEY-----\nHUNTER2a\nHUNTER2b\n-----END PRIVATE KEY-----"
	for _, written := range []string{
		": " + pem, ": |\n    " + pem, ": " + strings.ReplaceAll(pem, "\n", "\n  "),
		": !HUNTER2", ": *HUNTER2", ": '%HUNTER2%'", ": %HUNTER2%", ": @HUNTER2@", ":HUNTER2", " = HUNTER2", " HUNTER2",
	} {
		_, problems := parse([]byte("server: {}\nssl:\n  enabled: true\n  key_file"+written+"\n  cert_file: a.pem\n"), memory(nil), today)
		if got := joined(problems); strings.Contains(got, "HUNTER2") {
			t.Errorf("key_file%s\ngot a message with the secret:\n%s", written, got)
		}
	}
}
