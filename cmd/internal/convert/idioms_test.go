package convert

import (
	"fmt"
	"strings"
	"testing"
)

// TestIdioms covers common constructs that the generators of cmd/internal/convert/differential do not produce.
func TestIdioms(t *testing.T) {
	nginx := func(text string) string {
		return "limit_req_zone $remote_addr zone=z:1m rate=1r/s;\nserver { listen 80; listen 81; client_max_body_size 0;\n" +
			text + "\nlocation / { proxy_pass http://a; } }"
	}
	haproxy := func(text string) string { return "listen a\n mode http\n bind :80\n server a a:80\n" + text + "\n" }
	compose := func(flag, label string) string {
		const router = "'traefik.http.routers.%s.rule=Host(`%[1]s.test`)'"
		return fmt.Sprintf("services:\n t: {command: '%s'}\n a: {labels: [traefik.enable=true, %s]}\n b: {labels: [%s, %s]}\n",
			flag, fmt.Sprintf(router, "a"), label, fmt.Sprintf(router, "b"))
	}
	const onlyA = "rewrite_redirects: false}\n    - {path: /, respond: {status: 404}}"
	for _, c := range []struct{ text, want, listed string }{
		{nginx(`if ($host !~* ^(a\.test|b\.test)$ ) { return 444; }`),
			"hosts: [a.test, b.test], listeners: [main, port-81], host: a", ""},
		{nginx(`if ($host ~ ^a\.test$) { return 410; }`), "hosts: [a.test]", ""},
		{nginx(`if ($host ~ ^(a.test)$) { return 410; }`), "status: 403", "$host"},
		{nginx(`if ($host ~ ^a\.test|b\.test$) { return 410; }`), "status: 403", "$host"},
		{nginx("proxy_set_header X-Forwarded-Port $server_port;"), `X-Forwarded-Port: "81"`, ""},
		{nginx("add_header Content-Security-Policy \"a;\n   b\";"), "Content-Security-Policy: a; b}", ""},
		{nginx("grpc_socket_keepalive on; proxy_force_ranges on; geoip_country a.dat;"), "host: a", ""},
		{nginx("limit_req zone=z; limit_req_dry_run on;"), "host: a, port: 80}", ""},
		{haproxy("http-request set-path %[path,regsub(^/api,)]"), "rewrite: {regex: '^/api/?', to: /}", ""},
		{haproxy("bind :81\nhttp-request set-header X-Forwarded-Port %[dst_port]"), `X-Forwarded-Port: "81"`, ""},
		{haproxy("http-request set-header X-Forwarded-Proto %[ssl_fc,iif(https,http)]"), "host: a", ""},
		{haproxy("server b b"), "{host: b, port: 80}", ""},
		{haproxy("bind :81\nserver b b"), "status: 403", "fixed host and port"},
		{haproxy("option forwardfor header X-Client"), "add: {X-Client: '{client_ip}'}", ""},
		{haproxy("option forwarded"), "host: a", "option forwarded"},
		{haproxy("server b b:80 check port 9100\nserver c c:80 check"), "host: b", "port is not converted"},
		{"global\n ssl-default-bind-options ssl-min-ver TLSv1.3\n" + haproxy("bind :443 ssl crt a.pem"), `min_version: "1.3"`, ""},
		{haproxy("bind :443 ssl crt a.pem force-tlsv13"), `min_version: "1.3"`, ""},
		{"server { listen 80; location / { proxy_pass http://a; } } server { listen 192.0.2.1:80; deny all; }",
			"status: 403", "192.0.2.1"},
		{compose("", "x=y"), onlyA, "b has no traefik.enable"},
		{compose("--providers.docker.exposedByDefault=False", "x=y"), onlyA, "container names"},
		{compose("--providers.docker", "x=y"), "host: b", "container names"},
		{compose("--providers.docker.constraints=Label(`x`,`y`)", "traefik.enable=true"), "host: b", "constraints"},
	} {
		result, _ := mustConvert(t, "a", c.text, noFiles)
		if !strings.Contains(fmt.Sprint(string(result.Document), unnamedRoutes(t, result.Document)), c.want) {
			t.Errorf("%s\ngot\n%s\nwant %s", c.text, result.Document, c.want)
		}
		if got := fmt.Sprint(result.Findings); !strings.Contains(got, c.listed) || c.listed == "" && got != "[]" {
			t.Errorf("%s\ngot the findings %s, want %q", c.text, got, c.listed)
		}
	}
}

func TestInheritedBlockListIsProcessedOnce(t *testing.T) {
	allocations := func(addresses, locations int) float64 {
		text := "server { listen 80;\n"
		for i := range addresses {
			text += fmt.Sprintf("deny 10.0.%d.1;\n", i)
		}
		for i := range locations {
			text += fmt.Sprintf("location = /%d { proxy_pass http://a:%d; }\n", i, 9000+i)
		}
		return testing.AllocsPerRun(1, func() {
			if _, err := Convert(Nginx, File{Name: "a", Text: text + "}"}, noFiles); err != nil {
				t.Fatal(err)
			}
		})
	}
	short, long := allocations(10, 20)-allocations(10, 2), allocations(250, 20)-allocations(250, 2)
	if long > 1.5*short {
		t.Errorf("more locations cost %.0f allocations with a long list, want about %.0f as with a short one", long, short)
	}
}

func TestSyntaxErrorHidesValues(t *testing.T) {
	_, err := Convert(Nginx, File{Name: "a", Text: "server { proxy_set_header X-Key s3cret }"}, noFiles)
	if got, want := fmt.Sprint(err), "a:1: missing semicolon after proxy_set_header X-Key"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
