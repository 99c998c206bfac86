package translate

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const policyCanary = "Canary+Secret/0123456789"

var policySecrets = map[string]*corev1.Secret{
	"files": {Data: map[string][]byte{
		"htpasswd": []byte("ann:$apr1$abc$PZF73YJz5hJ9yyI.7OP.R.\r\n"), "token": []byte(policyCanary + "\n"),
		"keys": []byte("ann:" + policyCanary), "error.html": []byte("<p>{status}"), "networks": []byte("192.0.2.0/24"),
		"lines": []byte(policyCanary + "\n" + policyCanary),
	}},
	"account": {Type: corev1.SecretTypeServiceAccountToken, Data: map[string][]byte{"token": []byte(policyCanary)}},
	"gateway": {ObjectMeta: metav1.ObjectMeta{OwnerReferences: []metav1.OwnerReference{{Kind: "Gateway"}}},
		Data: map[string][]byte{"token": []byte(policyCanary)}},
}

// readPolicy reads a policy in the namespace shop.
func readPolicy(cm corev1.ConfigMap) (map[string]any, map[string][]byte, error) {
	cm.Namespace = "shop"
	services := map[string]*corev1.Service{"login": {}, "alias": {Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName}}}
	return policyOptions(&cm, Sources{}, func(name string) *corev1.Secret { return policySecrets[name] },
		func(name string) *corev1.Service { return services[name] })
}

func policyFile(text string) corev1.ConfigMap {
	return corev1.ConfigMap{Data: map[string]string{"policy.yaml": text}}
}

// expectPolicy checks that a policy has the same effect as the options want in a config file.
func expectPolicy(t *testing.T, cm corev1.ConfigMap, want string) {
	t.Helper()
	options, files, err := readPolicy(cm)
	if err != nil {
		t.Errorf("%v: %v", cm.Data, err)
		return
	}
	parse := func(options string, file func(string) []byte) *model.Resources {
		r, problems := config.Parse([]byte("server: {defaults: "+options+", reverse_proxy: [{name: r, port: 1}]}"),
			func(name string) ([]byte, error) { return file(name), nil })
		if r == nil {
			t.Fatalf("%s: %v", options, problems)
		}
		return r
	}
	text, err := json.Marshal(options)
	if err != nil {
		t.Fatal(err)
	}
	a := parse(string(text), func(name string) []byte { return files[name] })
	b := parse("{"+want+"}", func(name string) []byte { return policySecrets["files"].Data[strings.TrimPrefix(name, "files/")] })
	if !proto.Equal(a.Routes["r"], b.Routes["r"]) || !proto.Equal(a.Pools["r"], b.Pools["r"]) {
		t.Errorf("%v: got %s, want the effect of %s", cm.Data, text, want)
	}
}

func TestPolicyOptionsMeanTheSameAsInAConfigFile(t *testing.T) {
	const discovery = `discovery_url: "https://id.example.com/.well-known/openid-configuration"`
	untested := slices.DeleteFunc(slices.Clone(optionNames), func(name string) bool { return deniedOptions[name] != "" })
	for _, option := range []string{
		"auth: {basic: {users_file: files/htpasswd, realm: no}}",
		"auth: {api_key: {keys_file: files/keys, header: '', query: key}}",
		`auth: {forward: {url: "http://login.shop.svc:4180/", response_headers: [X-User]}}`,
		`auth: {forward: {url: "https://login.shop.svc/", insecure_skip_verify: true}}`,
		`auth: {forward: {url: "http://Login.shop.svc.cluster.local./"}}`,
		"auth: {jwt: {" + discovery + ", claims: {verified: true, level: 1.10, member: yes}}}",
		"auth: {oidc: {" + discovery + ", client_id: 12345678901234567890123, client_secret_file: files/token}}",
		"auth: off", "ip: {allow: [10.0.0.0/8, '::1'], deny_file: files/networks}",
		"rate_limit: {requests: 5, per: 1m, key: 'header:X-Key', scope: cluster}", "rate_limit: {<<: {requests: 5}}",
		"cache: yes", "cache: {default_ttl: 1m, key: {query: none}}", "compression: on", "compression: Off", "compression: {}",
		"request_headers: {set: {Authorization: {file: files/token}, X-A: on, X-B: 007, X-C: '<é😀> {host}'}}",
		"response_headers: {add: {X-A: [1, {literal: '{a}'}]}, remove: [Server]}",
		"error_pages: {5xx: files/error.html, 404: files/error.html, backend: yes}",
		"max_body_bytes: 1024", "max_body_bytes: 0", "max_body_bytes: 8MiB", "timeouts: {idle: 0s, connect: 1s}",
		"retries: {attempts: 3, on: [503, connect_failure]}", "retries: no", "sticky: true", "slow_start: 30s",
		"health_check: {type: http, port: 8081, expected_status: 200, ssl: no}", "health_check: off",
		"load_balancing: {policy: maglev, hash: {on: path}}", "outlier_detection: {failure_percent: 50}",
		"circuit_breaker: {max_requests: 5}", "http2: true", "http2: auto", "http2: no", "send_proxy_protocol: off",
		"grpc_web: yes", "buffering: {max_bytes: 9}", "cors: {origins: ['*'], credentials: no}", "security_headers: true",
		"fault: {abort: 503, percent: 10}", "rewrite: {regex: '^/a/(.*)', to: '/{1}'}",
		"preserve_host: no", "rewrite_redirects: off", "https: {redirect: 308}",
	} {
		name, value, _ := strings.Cut(option, ": ")
		expectPolicy(t, corev1.ConfigMap{Data: map[string]string{name: value}}, option)
		untested = slices.DeleteFunc(untested, func(other string) bool { return other == name })
	}
	if len(untested) > 0 {
		t.Errorf("no example for %v: add one, or add the option to deniedOptions", untested)
	}
}

func TestPolicyFormats(t *testing.T) {
	const want, block = "rate_limit: {requests: 5}, compression: true", "rate_limit:\n  requests: 5\ncompression: true\n"
	utf16 := []byte{0xFF, 0xFE}
	for _, c := range []byte(block) {
		utf16 = append(utf16, c, 0)
	}
	for _, cm := range []corev1.ConfigMap{
		{Data: map[string]string{"rate_limit": "requests: 5\n", "compression": "true\n"}},
		{Data: map[string]string{"limits.yml": "rate_limit: {requests: 5}", "compression": "true"}},
		{Data: map[string]string{"options": block}},
		{Data: map[string]string{"policy.json": `{"rate_limit": {"requests": 5}, "compression": true}`}},
		policyFile("\uFEFF---\r\n# comment\r\n" + strings.ReplaceAll(block, "\n", "\r\n")),
		{BinaryData: map[string][]byte{"policy.yaml": utf16}},
	} {
		expectPolicy(t, cm, want)
	}
}

func TestInvalidPolicies(t *testing.T) {
	check := func(cm corev1.ConfigMap, want string) {
		t.Helper()
		_, _, err := readPolicy(cm)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "Canary") {
			t.Errorf("%.200q: got %v, want an error with %q and without a secret", cm.Data, err, want)
		}
	}
	check(corev1.ConfigMap{}, "no route options")
	check(corev1.ConfigMap{Data: map[string]string{"auth": ""}}, "auth: missing value")
	check(corev1.ConfigMap{Data: map[string]string{"auht": "basic: {}"}}, `"auht" is not a route option: did you mean auth?`)
	check(corev1.ConfigMap{Data: map[string]string{"auth": "off", "a.yaml": "auth: off"}}, "auth is set in two keys")
	for text, want := range map[string]string{
		"# auth: off":                      "policy.yaml: missing value",
		"auth:":                            "auth: missing value",
		"auth: {basic: [}":                 "policy.yaml: line 1: ",
		"auth: off\nauth: off":             `policy.yaml: line 2: duplicate key "auth"`,
		"cache: true\n---\nauth: off":      "policy.yaml: line ",
		"ip: {allow: &a [], deny: *a}":     "aliases",
		"#" + strings.Repeat(" ", 16<<10):  "larger than 16 KiB",
		"rate_limit: {requests: many}":     `rate_limit.requests: "many"`,
		"auth: {basic: {user_file: a/b}}":  "auth.basic.user_file: ",
		"health_check: {port: 7410}":       "port 7410 is reserved",
		"strip_path: true":                 "use a URLRewrite filter",
		"files: {node_dir: /etc}":          "files is not allowed",
		"mirror: {host: a.other.svc}":      "use a RequestMirror filter",
		"tls: {ca_file: /etc/ssl/a.pem}":   "use a BackendTLSPolicy",
		"ip: {allow_file: /etc/hosts}":     "ip.allow_file: must be SECRET/KEY",
		"ip: {allow_file: ../other/a}":     "must be SECRET/KEY",
		"ip: {allow_file: other/files/a}":  "must be SECRET/KEY",
		`ip: {allow_file: "\0env:HOME"}`:   "must be SECRET/KEY",
		"ip: {allow_file: missing/a}":      "ip.allow_file: the Secret shop/missing does not exist",
		"ip: {allow_file: files/missing}":  "the Secret shop/files has no key missing",
		"ip: {allow_file: account/token}":  "service account",
		"ip: {allow_file: gateway/token}":  "belongs to a Gateway",
		"ip: {allow_file: files/token}":    `ip.allow_file: "files/token", line 1`,
		"error_pages: {404: files/token}":  "unknown file type",
		"rate_limit: {requests: '${RPS}'}": "rate_limit.requests: ",

		"auth: {basic: {users_file: files/keys}}":                   "plaintext password",
		"auth: {api_key: {keys_file: files/token}}":                 "malformed entry",
		"auth: {jwt: {jwks_file: files/token}}":                     "not a key set",
		"auth: {oidc: {client_secret_file: " + policyCanary + "}}":  "auth.oidc.client_secret_file: must be SECRET/KEY",
		"request_headers: {set: {X-A: {file: files/lines}}}":        "multiple lines",
		"request_headers: {set: {X-A: {env: HOME}}}":                "{env: NAME} is not allowed",
		"auth: {forward: {url: 'http://missing.shop.svc/'}}":        "the Service shop/missing does not exist",
		"auth: {forward: {url: 'http://alias.shop.svc/'}}":          "ExternalName",
		"auth: {forward: {url: 'http://login.shop.svc:7410/'}}":     "reserved",
		"auth: {forward: {url: 'https://login.example.com:07410'}}": "reserved",

		"auth: {forward: {url: 'https://login.other/', insecure_skip_verify: true}}": "requires a Service",
	} {
		check(policyFile(text), want)
	}
	for _, key := range strings.Fields(`name path match hosts listeners methods headers query clients priority order host
		port ssl backends split include variables server`) {
		check(policyFile(key+": a"), fmt.Sprintf("%q is not a route option", key))
	}
	for _, url := range strings.Fields(`http://login http://login.other http://login.shop http://login.other.svc
		https://login.other.svc https://login.other.svc.cluster.local. http://login.shop.svc.example.com http://example.com
		https://localhost http://127.0.0.1 https://192.0.2.1 https://[::ffff:192.0.2.1] https://192-0-2-1.other.pod.cluster.local`) {
		for key := range authURLs(nil) {
			f := strings.Split(key, ".")
			more := map[string]string{"oidc": ", client_id: a, client_secret_file: files/token"}[f[1]]
			check(policyFile(fmt.Sprintf("auth: {%s: {%s: %q%s}}", f[1], f[2], url, more)), key+": "+url+" is not allowed")
		}
	}
}

// A field with the mark TEAM_CHECKED refers to something outside its route, so a policy needs a rule for it.
func TestPoliciesCheckEveryReference(t *testing.T) {
	var got []string
	var walk func(path string, f protoreflect.FieldDescriptor)
	walk = func(path string, f protoreflect.FieldDescriptor) {
		switch {
		case proto.GetExtension(f.Options(), resourcev1.E_Team) != resourcev1.Team_TEAM_CHECKED:
		case f.Message() == nil:
			got = append(got, path)
		default:
			for fields, i := f.Message().Fields(), 0; i < fields.Len(); i++ {
				walk(path+"."+string(fields.Get(i).Name()), fields.Get(i))
			}
		}
	}
	for _, o := range slices.Concat(model.RouteOptions, model.PoolOptions) {
		if deniedOptions[o.Name] == "" {
			walk(o.Name, o.Field)
		}
	}
	want := append(slices.Sorted(maps.Keys(authURLs(nil))), "health_check.port")
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("got the references %v, want %v", got, want)
	}
}

func FuzzPolicy(f *testing.F) {
	f.Add("auth", "basic: {users_file: files/htpasswd}")
	f.Add("policy.yaml", "<<: [{cache: yes}]\nrequest_headers: {set: {X-A: {file: files/token}}}")
	f.Fuzz(func(t *testing.T, key, text string) {
		options, _, err := readPolicy(corev1.ConfigMap{Data: map[string]string{key: text}})
		if got := fmt.Sprint(options, err); strings.Contains(got, policyCanary) && !strings.Contains(key+text, "Canary") {
			t.Errorf("got %s, want no secret", got)
		}
		for name := range options {
			if err := checkOptionName(name); err != nil {
				t.Error(err)
			}
		}
	})
}
