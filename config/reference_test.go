package config

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/cluster/testenv/docstest"
	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/syntax"
)

var update = flag.Bool("update", false, "rewrite the generated tables in docs/reference, and the schema")

// table formats a section's keys as they appear in the reference.
func table[D syntax.Decoder, T any](t *testing.T, s section[D, T]) string {
	checkBounds(t, s)
	var b strings.Builder
	b.WriteString("| key | type | default | meaning |\n|---|---|---|---|\n")
	for _, k := range s.Keys {
		if k.Use != syntax.Supported {
			continue
		}
		initial := ""
		if k.Default != "" {
			initial = "`" + k.Default + "`"
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", k.Name, k.Form, initial, k.Doc)
	}
	return b.String()
}

// routeKeyLinks maps route keys to the sections that describe them, relative to docs/reference/routes.md. TestLinks in
// docstest checks that the links in the generated table resolve.
var routeKeyLinks = map[string]string{
	"name":                "#route-names",
	"path":                "#paths",
	"match":               "#paths",
	"listeners":           "server.md#listeners",
	"methods":             "#conditions",
	"path_regex":          "#conditions",
	"https":               "tls.md#https",
	"headers":             "#conditions",
	"query":               "#conditions",
	"clients":             "../guides/access.md#addresses",
	"priority":            "#precedence",
	"order":               "#precedence",
	"host":                "backends.md#backends",
	"port":                "backends.md#backends",
	"ssl":                 "backends.md#backends",
	"backends":            "backends.md#backends",
	"timeouts":            "backends.md#timeouts",
	"retries":             "backends.md#retries",
	"sticky":              "backends.md#sticky",
	"health_check":        "backends.md#health_check",
	"tls":                 "backends.md#tls",
	"load_balancing":      "backends.md#load_balancing",
	"outlier_detection":   "backends.md#outlier_detection",
	"http2":               "backends.md#http2",
	"slow_start":          "backends.md#load_balancing",
	"ip":                  "traffic.md#ip",
	"auth":                "traffic.md#auth",
	"rate_limit":          "traffic.md#rate_limit",
	"circuit_breaker":     "traffic.md#circuit_breaker",
	"buffering":           "traffic.md#buffering",
	"max_body_bytes":      "traffic.md#max_body_bytes",
	"split":               "traffic.md#split",
	"mirror":              "traffic.md#mirror",
	"fault":               "traffic.md#fault",
	"strip_path":          "rewriting.md#rewrite",
	"rewrite":             "rewriting.md#rewrite",
	"rewrite_redirects":   "rewriting.md#url-translation",
	"request_headers":     "rewriting.md#request_headers-and-response_headers",
	"response_headers":    "rewriting.md#request_headers-and-response_headers",
	"redirect":            "responses.md#redirect",
	"respond":             "responses.md#respond",
	"cors":                "responses.md#cors",
	"compression":         "responses.md#compression",
	"error_pages":         "responses.md#error_pages",
	"security_headers":    "responses.md#security_headers",
	"cache":               "cache.md",
	"files":               "static-files.md",
	"send_proxy_protocol": "tcp.md#send_proxy_protocol",
	"grpc_web":            "backends.md#grpc_web",
}

// routeTable formats the route keys like table, and links each to its section.
func routeTable(t *testing.T) string {
	text := table(t, entrySection)
	for name, target := range routeKeyLinks {
		cell := "\n| `" + name + "` |"
		if !strings.Contains(text, cell) {
			t.Errorf("routeKeyLinks has %q, which is not a route key", name)
		}
		text = strings.Replace(text, cell, "\n| [`"+name+"`]("+target+") |", 1)
	}
	for _, k := range entrySection.Keys {
		if k.Use == syntax.Supported && strings.HasPrefix(k.Form, "section") && routeKeyLinks[k.Name] == "" {
			t.Errorf("routeKeyLinks has no link for the section %q", k.Name)
		}
	}
	return text
}

var bounds = regexp.MustCompile(`^(?:number|time)[a-z ]*, (\d+)([a-z]*) to (\d+)([a-z]*)(?:, or 0s)?$`)

// checkBounds parses a key's documented bounds and the adjacent values.
func checkBounds[D syntax.Decoder, T any](t *testing.T, s section[D, T]) {
	t.Helper()
	for _, k := range s.Keys {
		m := bounds.FindStringSubmatch(k.Form)
		if m == nil || k.Read == nil {
			continue
		}
		accepts := func(text string) bool {
			var document yaml.Node
			if err := yaml.Unmarshal([]byte(text), &document); err != nil {
				t.Fatal(err)
			}
			r := newReader(nil, today)
			k.Read(decoderOf[D](r), value{}.Child(k.Name, document.Content[0]), new(T))
			return r.ErrorCount() == 0
		}
		least, _ := strconv.Atoi(m[1])
		most, _ := strconv.Atoi(m[3])
		above := m[3] + m[4] + "1ms"
		if m[4] == "" {
			above = strconv.Itoa(most + 1)
		}
		if !accepts(m[1]+m[2]) || !accepts(m[3]+m[4]) || accepts(above) || least > 1 && accepts(strconv.Itoa(least-1)+m[2]) {
			t.Errorf("%s: the parser has other bounds than %q", k.Name, k.Form)
		}
	}
}

// keysThat lists a section's keys with the given use, except those that are parsed to detect access
// restrictions.
func keysThat[D syntax.Decoder, T any](s section[D, T], use syntax.Use) string {
	var words []string
	for _, k := range s.Keys {
		if k.Use == use && k.Read == nil {
			words = append(words, "`"+k.Name+"`")
		}
	}
	return strings.Join(words, ", ") + "\n"
}

// TestReferenceIsWhatTheSectionsDeclare checks the generated parts of the reference, which are delimited by comments.
func TestReferenceIsWhatTheSectionsDeclare(t *testing.T) {
	parts := map[string]string{
		"document":        table(t, documentSection),
		"server":          table(t, serverSection),
		"ssl":             table(t, sslSection),
		"certificate":     table(t, certificateSection),
		"client_auth":     table(t, clientAuthSection),
		"https":           table(t, httpsSection),
		"client_timeouts": table(t, clientTimeoutsSection),
		"listener":        table(t, listenersSection),
		"tcp":             table(t, tcpSection),
		"tcp_timeouts":    table(t, tcpTimeoutsSection),
		"local_ca":        table(t, localCASection),
		"acme":            table(t, acmeSection),
		"acme_fallback":   table(t, fallbackCASection),
		"acme_dns":        table(t, acmeDNSSection),
		"eab":             table(t, externalAccountSection),
		"dns":             table(t, dnsSection),
		"dns_cloudflare":  table(t, cloudflareSection),
		"dns_update":      table(t, dnsUpdateSection),
		"tracing":         table(t, tracingSection),
		"rollout":         table(t, rolloutSection),
		"assertion":       table(t, assertionSection),
		"extension":       table(t, legacy.ExtensionSection),
		"location":        table(t, legacy.LocationSection),
		"unused-files":    keysThat(legacy.LocationSection, syntax.Unused),
		"route":           routeTable(t),
		"condition":       table(t, conditionSection),
		"split":           table(t, splitSection),
		"backend":         table(t, backendSection),
		"load_balancing":  table(t, balancingSection),
		"hash":            table(t, hashSection),
		"sticky":          table(t, stickySection),
		"health_check":    table(t, healthCheckSection),
		"timeouts":        table(t, timeoutsSection),
		"tls":             table(t, tlsSection),
		"outliers":        table(t, outlierSection),
		"circuit_breaker": table(t, circuitBreakerSection),
		"buffering":       table(t, bufferingSection),
		"fault":           table(t, faultSection),
		"files":           table(t, filesSection),
		"mirror":          table(t, mirrorSection),
		"rate_limit":      table(t, rateLimitSection),
		"rewrite":         table(t, rewriteSection),
		"query_edits":     table(t, queryEditsSection),
		"ip":              table(t, addressSection),
		"auth":            table(t, authSection),
		"basic":           table(t, basicAuthSection),
		"forward":         table(t, forwardAuthSection),
		"jwt":             table(t, jwtSection),
		"oidc":            table(t, oidcSection),
		"api_key":         table(t, apiKeySection),
		"field_edits":     table(t, requestEditsSection),
		"redirect":        table(t, redirectSection),
		"respond":         table(t, respondSection),
		"retries":         table(t, retriesSection),
		"cors":            table(t, corsSection),
		"compression":     table(t, compressionSection),
		"cache":           table(t, cacheSection),
		"cache_key":       table(t, cacheKeySection),
		"cache_limits":    table(t, cacheLimitsSection),
		"unused":          keysThat(documentSection, syntax.Unused),
		"unused-server":   keysThat(serverSection, syntax.Unused),
	}
	for _, page := range docstest.Pages(t) {
		text := page.Text
		for name, want := range parts {
			before, rest, found := strings.Cut(text, "<!-- "+name+" -->\n")
			if !found {
				continue
			}
			got, after, _ := strings.Cut(rest, "<!-- end -->")
			if got != want && !*update {
				t.Errorf("%s: table %q is\n%s\nwant\n%s\n(run make generate)", page.Path, name, got, want)
			}
			text = before + "<!-- " + name + " -->\n" + want + "<!-- end -->" + after
			delete(parts, name)
		}
		if *update && text != page.Text {
			if err := os.WriteFile(page.Path, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
	for name := range parts {
		t.Errorf("no page has the marker <!-- %s -->", name)
	}
}

// exampleFiles returns the files that the manual's examples refer to.
func exampleFiles(t *testing.T) map[string][]byte {
	files := sslFiles(t)
	files["./ssl/cert.pem"], files["./ssl/key.pem"] = newAuthority(t).pairFor("*.example.com", "*.shop.example.com")
	files["./client.pem"], files["./client-key.pem"] = files["./ssl/cert.pem"], files["./ssl/key.pem"]
	files["./ssl/shop.pem"], files["./ssl/shop-key.pem"] = newAuthority(t).pairFor("shop.example.com")
	files["./routing.yaml"] = []byte("type: routing\nconfig: {regex_locations: {/a: {return: 200 OK}}}")
	maps.Copy(files, accessFiles())
	clientCA := newAuthority(t)
	files["./ca.pem"], files["./ca.crl"] = inPEM(clientCA.certificate), crlPEM(clientCA.crl(today.AddDate(0, 1, 0)))
	for _, dir := range []string{"./dist", "./static", "./out", "./dist\x00/assets/.pnpm-*"} {
		files[dir+siteSuffix] = []byte(strings.Repeat("0", 64))
	}
	files["error.html"], files["not-found.html"] = []byte("<p>{reason}</p>"), []byte("<p>{reason}</p>")
	for _, name := range []string{"./api-token", "./api-key", "./zone", "./zone-key", "./check.txt", envPrefix + "CHECK_TEXT"} {
		files[name] = []byte("secret\n")
	}
	files["./cloudflare.token"], files["./domains.url"] = []byte("token"), []byte("http://app.internal/domains")
	files["./tsig.key"], files["./tsig-secret"], files["./eab.key"] = []byte(tsigKeygen), []byte(tsigSecret), []byte(macKey)
	return files
}

func TestExamplesOfTheManualAreAccepted(t *testing.T) {
	files := exampleFiles(t)
	for _, example := range docstest.Configs(t) {
		wantProblems(t, example, files)
	}
}

// decoderOf returns r as the decoder of a section: a reader, or a struct that only embeds one.
func decoderOf[D syntax.Decoder](r *reader) (d D) {
	slot := reflect.ValueOf(&d).Elem()
	if slot.Kind() == reflect.Struct {
		slot = reflect.NewAt(slot.Field(0).Type(), slot.Addr().UnsafePointer()).Elem()
	}
	for _, one := range []any{r, r.fileReader, r.Reader, r.legacy} {
		if reflect.TypeOf(one) == slot.Type() {
			slot.Set(reflect.ValueOf(one))
		}
	}
	return d
}
