package check

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"sigs.k8s.io/yaml"
)

func manifest(name, class, annotations string) string {
	return fmt.Sprintf(`
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, annotations: {%s}}
spec:
  ingressClassName: %s
  rules: [{host: %[1]s.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 80}}}}]}}]
`, name, strings.ReplaceAll(annotations, "@", "nginx.ingress.kubernetes.io/"), class)
}

func deployment(namespace, args string) string {
	return fmt.Sprintf(`
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: %s, name: controller}
spec:
  template:
    metadata: {labels: {app: nginx}}
    spec: {containers: [{name: controller, args: [/nginx-ingress-controller, %s]}]}
`, namespace, args)
}

func runOn(t *testing.T, manifests string) (report *Report, text string) {
	t.Helper()
	objects, err := ReadFiles([]string{"-"}, strings.NewReader(manifests))
	if err != nil {
		t.Fatal(err)
	}
	if report, err = Run(objects, Options{}); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	if err := report.WriteText(&b); err != nil {
		t.Fatal(err)
	}
	return report, b.String()
}

func expectResults(t *testing.T, report *Report, want string) {
	t.Helper()
	var got []string
	for _, in := range report.Ingresses {
		got = append(got, in.Name+"="+in.Result)
	}
	if strings.Join(got, " ") != want {
		t.Errorf("got %s, want %s\n%v", got, want, report.Ingresses)
	}
}

func expectText(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("the output lacks %q:\n%s", part, text)
		}
	}
}

func TestResults(t *testing.T) {
	report, text := runOn(t, manifest("a", "nginx",
		"@proxy-buffer-size: 16k, @auth-type: basic, @auth-secret: absent")+
		manifest("b", "nginx", "@limit-rps: '5'")+manifest("c", "nginx", "@server-snippet: x")+
		manifest("d", "nginx", "@backend-protocol: FCGI")+manifest("e", "pyserve", "")+manifest("f",
		"other", "@server-snippet: x")+
		manifest("g", "nginx", "@server-snippet: x, pyserve.io/ignore-annotations: server-snippet")+manifest("h", "nginx", "")+`
---
{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: other}, spec: {controller: example.com/other}}
---
{apiVersion: v1, kind: Service, metadata: {name: h}, spec: {type: ExternalName, externalName: example.com}}`)

	expectResults(t, report, "a=same b=differs c=refused d=refused e=same g=differs h=same")
	expectText(t, text, "3 same, 2 with differences, 2 refused", "Not checked: 1 Ingress object",
		"classes:\n  - nginx\n",
		"externalNames: true", "lack ingress.nginxConfig", "type: ClusterIP", "default settings are assumed")
}

func TestMessagesNameTheirSubject(t *testing.T) {
	const (
		basic   = "@auth-type: basic, @auth-secret: "
		objects = `
---
apiVersion: v1
kind: List
items: # "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=" and "s3cret"
  - {apiVersion: v1, kind: Secret, metadata: {name: weak}, data: {auth: YW5uOntTSEF9cVVxUDVjeXhtNlljVEFoejA1SHBoNWd2dTlNPQ==}}
  - {apiVersion: v1, kind: Secret, metadata: {name: bad}, data: {auth: czNjcmV0, ca.crt: czNjcmV0}}
  - {apiVersion: v1, kind: Secret, metadata: {name: empty}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-B: s3cret, X-A: s3cret}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {namespace: other, name: headers}, data: {s3cret: a}}
  - {apiVersion: v1, kind: Service, metadata: {name: a}, spec: {ports: [{port: 80}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: b}, spec: {type: ExternalName, externalName: example.com}}`
	)
	for annotations, want := range map[string]string{
		basic + "weak":            "the Secret default/weak, line 1: weak SHA-1 hash",
		basic + "bad":             "the Secret default/bad, line 1",
		basic + "empty":           "the Secret default/empty has no key auth",
		basic + "other/users":     "the Secret other/users is in another namespace",
		"@auth-tls-secret: bad":   "the Secret default/bad",
		"@auth-tls-secret: empty": "the Secret default/empty has no key ca.crt",
		"@backend-protocol: HTTPS, @proxy-ssl-secret: bad, @proxy-ssl-verify: 'on'": "the Secret default/bad",
		"@custom-headers: headers":       "lacks X-A, X-B of the ConfigMap default/headers",
		"@custom-headers: other/headers": "lacks a key of the ConfigMap other/headers",
		"@default-backend: absent":       `no Service "absent"`,
		"@server-alias: '*.a.example'":   "the wildcard *.a.example",
		"@auth-type: digest":             `not "digest"`,
	} {
		_, text := runOn(t, manifest("a", "nginx", annotations)+manifest("b", "nginx", "")+objects)
		expectText(t, text, want, "the ExternalName Service b ")
		for _, secret := range []string{"s3cret", "qUqP5", "sha256"} {
			if strings.Contains(text, secret) {
				t.Errorf("%s: the output contains %q:\n%s", annotations, secret, text)
			}
		}
	}
}

func TestInstallation(t *testing.T) {
	report, text := runOn(t, manifest("a", "nginx", "@ssl-passthrough: 'true'")+manifest("b",
		"nginx", "@enable-modsecurity: 'false'")+
		deployment("edge", "--configmap=$(POD_NAMESPACE)/settings, --enable-ssl-passthrough, "+
			"--default-ssl-certificate, edge/tls, "+
			"--tcp-services-configmap=edge/tcp")+`
---
apiVersion: v1
kind: List
items:
  - {apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: settings}, data: {enable-modsecurity: "true", use-gzip: "true"}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {namespace: edge, name: tcp}, data: {"22": "git/shell:22"}}
  - {apiVersion: v1, kind: Service, metadata: {namespace: edge, name: nginx-admission}, spec: {selector: {app: nginx}}}
  - apiVersion: v1
    kind: Service
    metadata:
      namespace: edge
      name: nginx
      annotations: {networking.gke.io/load-balancer-type: Internal, external-dns.alpha.kubernetes.io/hostname: a.example}
    spec: {type: LoadBalancer, selector: {app: nginx}, loadBalancerSourceRanges: [10.0.0.0/8]}`)

	expectResults(t, report, "a=refused b=same")
	expectText(t, text, "edge/nginx is internal", "source ranges 10.0.0.0/8", "22 (git/shell:22)",
		"no effect on PyServe: use-gzip",
		"you need: external-dns")
	got, _ := yaml.Marshal(report.Values[0])
	const want = `ingress:
  classes:
  - nginx
  compatibility: nginx
  defaultSSLCertificate: edge/tls
  nginxConfig: edge/settings
  sslPassthrough: true
nodes:
  service:
    annotations:
      networking.gke.io/load-balancer-type: Internal
    loadBalancerSourceRanges:
    - 10.0.0.0/8
    type: LoadBalancer
`
	if string(got) != want {
		t.Errorf("got the values\n%s\nwant\n%s", got, want)
	}
}

func TestLoadBalancerThatTerminatesTLS(t *testing.T) {
	_, text := runOn(t, deployment("edge", "--v=1")+`
---
apiVersion: v1
kind: Service
metadata:
  namespace: edge
  name: nginx
  annotations: {example.com/ssl-cert: arn, example.com/ssl-ports: https}
spec: {type: LoadBalancer, selector: {app: nginx}, ports: [{port: 443, targetPort: http}]}`)
	expectText(t, text, "tlsOffloaded: true", "ssl-cert: arn", `ssl-ports: "443"`, "nginxConfig: none")
}

func TestValuesOmitUnknownClasses(t *testing.T) {
	manifests := manifest("a", "nginx", "") + manifest("b", "alb", "") + manifest("c", "nginx-internal", "")
	for extra, want := range map[string]string{"": "a=same c=same", deployment("edge", "--v=1"): "a=same"} {
		report, text := runOn(t, manifests+extra)
		expectResults(t, report, want)
		expectText(t, text, "classes:\n  - nginx\n  c")
	}
}

func TestUnsupportedFlags(t *testing.T) {
	for _, flag := range []string{"--annotations-prefix=ingress.kubernetes.io",
		"--watch-namespace=a", "--watch-namespace-selector=a=b"} {
		report, text := runOn(t, manifest("a", "nginx", "")+deployment("edge", flag))
		expectResults(t, report, "a=refused")
		expectText(t, text, flag)
	}
	report, _ := runOn(t, manifest("a", "nginx", "")+deployment("edge",
		"--annotations-prefix=nginx.ingress.kubernetes.io, --watch-namespace="))
	expectResults(t, report, "a=same")
}

func TestTwoInstallations(t *testing.T) {
	at := func(ip string) string { return "status: {loadBalancer: {ingress: [{ip: " + ip + "}]}}\n" }
	report, text := runOn(t, manifest("a", "nginx", "")+at("192.0.2.1")+manifest("b", "internal",
		"")+at("10.0.0.1")+
		deployment("outer", "--v=1")+deployment("inner",
		"--controller-class=example.com/inner, --ingress-class=internal"))
	expectResults(t, report, "a=same b=same")
	expectText(t, text, "internal at 10.0.0.1; nginx at 192.0.2.1", "classes:\n  - internal\n  c",
		"classes:\n  - nginx\n  c")
}

func TestFormsOfFiles(t *testing.T) {
	clean := manifest("a", "nginx", "") + manifest("b", "nginx", "@server-snippet: x")
	var wide bytes.Buffer
	binary.Write(&wide, binary.LittleEndian, utf16.Encode([]rune("\uFEFF"+clean)))
	var stream []byte
	for document := range strings.SplitSeq(strings.TrimPrefix(clean, "\n---\n"), "---\n") {
		value, _ := yaml.YAMLToJSON([]byte(document))
		stream = append(stream, value...)
	}

	for _, text := range []string{"\uFEFF" + strings.ReplaceAll(clean, "\n", "\r\n"), wide.String(),
		string(stream), "# a\n---\n- 1\n" + clean} {
		dir := t.TempDir()
		for name, content := range map[string]string{"a/b.YML": text, "README.md": "{",
			".git/x.yaml": "{"} {
			os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700)
			if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		objects, err := ReadFiles([]string{dir}, nil)
		if err != nil {
			t.Fatalf("%q: %v", text, err)
		}
		report, _ := Run(objects, Options{})
		expectResults(t, report, "a=same b=refused")
	}

	for text, want := range map[string]string{
		clean + "---\n{{ .Values }}: [":                  "document 4",
		strings.ReplaceAll(clean, "io/v1", "io/v1beta1"): "apiVersion",
		manifest("a", "nginx", "@ssl-redirect: false"):   "annotations",
	} {
		if _, err := ReadFiles([]string{"-"}, strings.NewReader(text)); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", text, err, want)
		}
	}
}

func FuzzManifests(f *testing.F) {
	f.Add(manifest("a", "nginx", "@use-regex: 'true'") + deployment("edge", "--configmap"))
	f.Add(`{apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {tls: [{}], defaultBackend: {}, rules: [{host: "*"}, {http: {paths: [{path: a}]}}]}}`)
	f.Fuzz(func(t *testing.T, text string) {
		if objects, err := ReadFiles([]string{"-"}, strings.NewReader(text)); err == nil {
			if _, err := Run(objects, Options{}); err != nil {
				t.Error(err)
			}
		}
	})
}
