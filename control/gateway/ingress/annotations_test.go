package ingress_test

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/cluster/testenv"
	table "github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

const ann = "Basic YW5uOnNlY3JldA==" // ann:secret

// annotated adds an Ingress in the namespace ns. Each annotation has the form NAME=VALUE.
func (c *cluster) annotated(name, spec string, annotations ...string) {
	c.t.Helper()
	var pairs []string
	for _, annotation := range annotations {
		key, value, _ := strings.Cut(annotation, "=")
		pairs = append(pairs, nginx+key, value)
	}
	c.ingress("ns/"+name, spec, pairs...)
}

// site adds an Ingress that sends all requests for a host to the Service app.
func (c *cluster) site(host string, annotations ...string) {
	c.t.Helper()
	c.annotated(host, rules(rule(host, "Prefix / app")), annotations...)
}

func (c *cluster) data(name string, data map[string][]byte) {
	s := object[corev1.Secret](c, name, "{}")
	s.Data = data
	c.objects.Secrets = append(c.objects.Secrets, s)
}

func (c *cluster) configMap(name, text string) {
	c.objects.ConfigMaps = append(c.objects.ConfigMaps, object[corev1.ConfigMap](c, name, text))
}

// effects has the tests of the annotations' effects on requests. Each cluster has the Services app
// and canary.
var effects = map[string]func(c *cluster){
	"redirects": redirects, "whole host": wholeHost, "rewrites": rewrites, "address lists": addressLists,
	"basic auth": basicAuth, "forward auth": forwardAuth, "client certificates": clientCertificates,
	"rate limits": rateLimits, "CORS": cors, "body size": bodySize, "timeouts": timeouts,
	"retries":   retries,
	"protocols": protocols, "affinity": affinity, "balancing": balancing, "canary": canary,
	"passthrough": passthrough, "other backends": otherBackends, "response headers": responseHeaders,
}

func TestEffectsOfAnnotations(t *testing.T) {
	used := map[string]bool{}
	ran := 0
	for name, test := range effects {
		t.Run(name, func(t *testing.T) {
			c := newNginxCluster(t)
			c.services("ns/app", "ns/canary")
			test(c)

			ran++
			for _, r := range c.reports {
				for key := range r.Ingress.Annotations {
					used[strings.TrimPrefix(key, nginx)] = used[strings.TrimPrefix(key, nginx)] ||
						!r.IsRefused()
				}
			}
		})
	}
	if ran < len(effects) {
		return
	}

	for line := range strings.Lines(table.Reference()) {
		names, _, translated := strings.Cut(line, "| translated |")
		for _, name := range regexp.MustCompile("`(.*?)`").FindAllStringSubmatch(names, -1) {
			if translated && !used[name[1]] {
				t.Errorf("no test serves an Ingress with %s", name[1])
			}
		}
	}
}

func redirects(c *cluster) {
	c.site("permanent", "permanent-redirect=https://new.example/a",
		"whitelist-source-range=192.0.2.1", "force-ssl-redirect=true")
	c.site("code", "permanent-redirect=https://new.example$request_uri", "permanent-redirect-code=308")
	c.site("temporal", "temporal-redirect=https://later.example", "permanent-redirect=https://new.example")
	c.site("temporal-code", "temporal-redirect=/maintenance?from=$host", "temporal-redirect-code=307")
	c.site("forced", "force-ssl-redirect=true", "preserve-trailing-slash=true")
	c.annotated("off", withTLS("off", "")+rules(rule("off", "Prefix / app")), "ssl-redirect=false")
	c.annotated("invalid", withTLS("invalid", "")+rules(rule("invalid", "Prefix / app")), "ssl-redirect=no")
	c.serve()

	c.expectHeaders(c.expectWith("permanent/x?q=1", "301"), "Location", "https://new.example/a")
	c.expectHeaders(c.expectWith("code/x?q=1", "308"), "Location", "https://new.example/x?q=1")
	c.expectHeaders(c.expectWith("temporal/x?q=1", "302"), "Location", "https://later.example")
	c.expectHeaders(c.expectWith("temporal-code/x", "307"), "Location", "/maintenance?from=temporal-code")
	c.expectHeaders(c.expectWith("forced/x/", "308"), "Location", "https://forced/x/")
	c.expect("off/ app", "invalid/ 308")
	c.expectWarnings(`ns/invalid Ignored "no"`)
}

func wholeHost(c *cluster) {
	pair := certtest.New(c.t).Issue(c.t, "www.a.com", "a.com")
	c.secret("ns/tls", pair)
	c.site("root")
	c.annotated("app-root", rules(rule("root", "Prefix /ui app")), "app-root=/ui/",
		"whitelist-source-range=192.0.2.1")
	c.annotated("www", withTLS("www.a.com", "tls")+rules(rule("www.a.com", "Prefix / app")),
		"from-to-www-redirect=true")
	c.site("b.com", "from-to-www-redirect=true", "server-alias=c.com, root",
		"denylist-source-range=192.0.2.1")
	c.annotated("private", rules(rule("b.com", "Prefix /private app")), "whitelist-source-range=192.0.2.1")
	c.serve()

	c.expectHeaders(c.expectWith("root/?q=1", "302"), "Location", "/ui/")
	c.expectHeaders(c.expectWith("https://a.com/x?q=1", "308"), "Location", "https://www.a.com/x?q=1")
	c.expectHeaders(c.expectWith("www.b.com/x", "308"), "Location", "http://b.com/x")
	c.expectCertificate("a.com", pair)
	c.expect("root/x app", "c.com/ app", "c.com/private 403", "root/private app")
	c.expectWarnings()
}

func rewrites(c *cluster) {
	regex := func(host, path string, annotations ...string) {
		c.annotated(host, rules(rule(host, "ImplementationSpecific "+path+" app")), annotations...)
	}
	regex("strip", "/api(/|$)(.*)", "rewrite-target=/$2", "use-regex=true", "x-forwarded-prefix=/api")
	regex("whole", "/old", "rewrite-target=/")
	regex("same", "/", "rewrite-target=/")
	regex("missing", "/a", "rewrite-target=/b/$1")
	regex("group", "/api(/.*)", "rewrite-target=$1")
	regex("query", "/item/([0-9]+)", "rewrite-target=/show.php?id=$1")
	regex("escape", "/static(.*)", "rewrite-target=/public/$1")
	regex("args", "/(.*)", "rewrite-target=/base$request_uri?a=b%20c&$args")
	regex("url", "/old/(.*)", "rewrite-target=https://new.example/$1")
	c.annotated("default", "defaultBackend: "+backend("app"), "rewrite-target=/$2")
	regex("vhost", "/", "upstream-vhost=$service_name.$namespace.svc:$service_port")
	c.serve()

	for request, want := range map[string]string{
		"strip/API/x%20y?q=1": "strip/x%20y?q=1", "strip/api": "strip/",
		"whole/older/x?q=1": "whole/?q=1", "same/x": "same/x",
		"missing/a/x": "missing/b/", "group/api/x/y": "group/x/y",
		"query/item/7?q=1": "query/show.php?q=1&id=7",
		"vhost/x":          "app.ns.svc:80/x", "args/x?q=1": "args/base/x?q=1&a=b%20c", "unknown/a/b": "unknown/a/b",
	} {
		c.expectHeaders(c.expectWith(request, "app"), "Received", want)
	}
	c.expectHeaders(c.expectWith("strip/api/", "app"), ">X-Forwarded-Prefix", "/api")
	c.expectHeaders(c.expectWith("group/api/x", "app"), ">X-Forwarded-Prefix", "")
	c.expectHeaders(c.expectWith("vhost/", "app"), ">X-Forwarded-Host", "vhost")
	c.expectHeaders(c.expectWith("url/old/x?q=1", "302"), "Location", "https://new.example/x?q=1")
	c.expect("strip/apix 404", "escape/static../secret 400")
	c.expectWarnings()
}

func addressLists(c *cluster) {
	c.users("ns/users", "auth")
	login := []string{"auth-type=basic", "auth-secret=users", "satisfy=any"}
	c.site("allowed", "allowlist-source-range=192.0.2.0/24, 127.0.0.1", "whitelist-source-range=192.0.2.1")
	c.site("other", "whitelist-source-range=192.0.2.7/24,2001:db8::/32")
	c.site("denied", "whitelist-source-range=0.0.0.0/0", "denylist-source-range=127.0.0.0/8")
	c.site("empty", "whitelist-source-range=")
	c.annotated("acme", rules(rule("acme", "Prefix /.well-known/acme-challenge app")),
		"whitelist-source-range=192.0.2.1")
	c.site("any-inside", append(login, "whitelist-source-range=127.0.0.0/8")...)
	c.site("any-outside", append(login, "whitelist-source-range=192.0.2.0/24")...)
	c.site("any-denied", append(login, "whitelist-source-range=127.0.0.0/8",
		"denylist-source-range=127.0.0.1")...)
	c.site("any-alone", "satisfy=any", "whitelist-source-range=192.0.2.0/24")
	c.site("all", "auth-type=basic", "auth-secret=users", "satisfy=all",
		"whitelist-source-range=192.0.2.0/24")
	c.serve()

	c.expect("allowed/ app", "other/ 403", "denied/ 403", "empty/ app",
		"acme/.well-known/acme-challenge/t 403",
		"any-inside/ app", "any-outside/ 401", "any-denied/ 401", "any-alone/ 403")
	c.expectWith("other/", "403", "X-Forwarded-For", "192.0.2.1")
	c.expectWith("any-outside/", "app", "Authorization", ann)
	c.expectWith("all/", "403", "Authorization", ann)
	c.expectWarnings()
}

func basicAuth(c *cluster) {
	c.users("ns/users", "auth")
	c.data("ns/map", map[string][]byte{"ann": []byte("{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=")})
	c.site("file", "auth-type=basic", "auth-secret=ns/users", "auth-realm=Staff only")
	c.site("map", "auth-type=basic", "auth-secret=map", "auth-secret-type=auth-map")
	c.annotated("acme", rules(rule("file", "Prefix /.well-known/acme-challenge/t canary")),
		"auth-type=basic", "auth-secret=users")
	c.serve()

	if got := c.expectWith("file/", "401").Header.Get("WWW-Authenticate"); !strings.HasPrefix(got, `Basic realm="Staff only"`) {
		c.t.Errorf("WWW-Authenticate = %q, want the realm", got)
	}
	c.expectHeaders(c.expectWith("file/", "app", "Authorization", ann), ">Authorization", "")
	c.expectWith("file/", "401", "Authorization", "Basic YW5uOndyb25n")
	c.expectWith("map/", "app", "Authorization", ann)
	c.expect("map/ 401", "file/.well-known/acme-challenge/t canary",
		"file/.well-known/acme-challenge/x 401")
	c.expectWarnings("ns/map Invalid weak")
}

// authService responds with the status in the header Verdict, or with 401.
func (c *cluster) authService(config *tls.Config) (last *atomic.Pointer[http.Request]) {
	last = new(atomic.Pointer[http.Request])
	c.start("auth", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last.Store(r)
		status := http.StatusUnauthorized
		fmt.Sscan(r.Header.Get("Verdict"), &status)
		w.Header().Set("X-User", "ann")
		w.WriteHeader(status)
	}), config)
	return last
}

func forwardAuth(c *cluster) {
	last := c.authService(&tls.Config{})
	c.configMap("ns/headers", "data: {X-Site: $http_host, X-Token: $http_x_key}")
	const service = "auth-url=https://auth.test/verify"
	c.site("plain", service, "auth-response-headers=X-User, X-Groups", "auth-method=GET",
		"auth-proxy-set-headers=ns/headers",
		"auth-request-redirect=https://back.example", "enable-global-auth=false")
	c.site("appended", service, "auth-signin=https://login.example/start")
	c.site("own", service, "auth-signin=https://$host/oauth2/start?rd=$escaped_request_uri")
	c.site("renamed", service, "auth-signin=https://login.example/?a=1", "auth-signin-redirect-param=next")
	c.site("auth.test", "auth-url=https://$host/oauth2/$service_name")
	c.serve()

	c.expectHeaders(c.expectWith("plain/x?q=1", "app", "Verdict", "204", "X-User", "root",
		"X-Groups", "admins", "X-Key", "k"),
		">X-User", "ann", ">X-Groups", "")
	c.expectHeaders(&http.Response{Header: last.Load().Header}, "X-Original-Url",
		"http://plain/x?q=1", "X-Original-Method", "GET",
		"X-Site", "plain", "X-Token", "k", "X-Auth-Request-Redirect", "https://back.example",
		"X-Scheme", "http")
	for verdict, want := range map[string]string{"401": "401", "403": "403", "302": "500",
		"404": "500", "503": "500"} {
		c.expectWith("plain/", want, "Verdict", verdict)
	}

	c.expectWith("appended/", "403", "Verdict", "403")
	for request, want := range map[string][3]string{
		"appended/a%20b?x=1&y=2": {"login.example/start", "rd", "http://appended/a%20b?x=1&y=2"},
		"own/a?x=1&y=2":          {"own/oauth2/start", "rd", "/a?x=1&y=2"},
		"renamed/a?x=1&y=2":      {"login.example/", "next", "http://renamed/a?x=1&y=2"},
	} {
		got, err := url.Parse(c.expectWith(request, "302").Header.Get("Location"))
		if err != nil || got.Host+got.Path != want[0] || !slices.Equal(got.Query()[want[1]], want[2:]) {
			c.t.Errorf("%s: Location = %v, want %q", request, got, want)
		}
	}

	c.expectWith("auth.test/", "app", "Verdict", "200")
	if got := last.Load().URL.Path; got != "/oauth2/app" {
		c.t.Errorf("the service got %s, want /oauth2/app", got)
	}
	c.expectWarnings("ns/renamed Differs rd")
}

func clientCertificates(c *cluster) {
	ca, foreign := certtest.New(c.t), certtest.New(c.t)
	alice, revoked := ca.Issue(c.t, "alice"), ca.Issue(c.t, "eve")
	c.data("ns/ca", map[string][]byte{"ca.crt": ca.PEM,
		"ca.crl": ca.Revoke(c.t, time.Now().AddDate(1, 0, 0), revoked)})
	const secret = "auth-tls-secret=ns/ca"
	c.site("required")
	c.annotated("api", rules(rule("required", "Prefix /api app")), secret, "auth-tls-verify-depth=2",
		"auth-tls-error-page=https://help.example", "auth-tls-pass-certificate-to-upstream=true")
	c.site("optional", secret, "auth-tls-verify-client=optional")
	c.site("unverified", secret, "auth-tls-verify-client=optional_no_ca")
	c.site("off", secret, "auth-tls-verify-client=off")
	c.site("named", secret, "auth-tls-match-cn=CN=(test|carol)")
	c.site("other", secret, "auth-tls-match-cn=CN=carol")
	c.annotated("wildcard", rules(rule("*.a.com", "Prefix / app")), secret)
	c.site("public.a.com")
	c.annotated("canary", rules(rule("x.a.com", "Prefix / canary")), "canary=true")
	c.serve()
	const subject, verify = ">Ssl-Client-Subject-Dn", ">Ssl-Client-Verify"

	c.expect("https://required/ failed", "https://x.a.com/ failed", "https://public.a.com/ app",
		"https://off/ app")
	c.expectHeaders(c.expectWith("https://optional/", "app", subject[1:], "CN=alice", verify[1:],
		"SUCCESS"), subject, "", verify, "NONE")
	c.expectWith("named/", "403", subject[1:], "CN=carol")
	c.client = &tls.Config{ServerName: "public.a.com"}
	c.expect("https://required/ 421", "https://x.a.com/ 421")

	c.client = &tls.Config{Certificates: []tls.Certificate{alice.TLS}}
	response := c.expectWith("https://required/", "app")
	c.expectHeaders(response, subject, "CN=test certificate", verify, "SUCCESS")
	if got := sent(response, "Ssl-Client-Cert"); !strings.HasPrefix(got, "-----BEGIN%20CERTIFICATE") {
		c.t.Errorf("the backend got the certificate %q", got)
	}
	c.expect("https://named/ app", "https://other/ 403", "https://x.a.com/ app")
	c.client.ServerName = "named"
	c.expect("https://x.a.com/ app")

	c.client = &tls.Config{Certificates: []tls.Certificate{revoked.TLS}}
	c.expect("https://required/ failed")
	c.client = &tls.Config{Certificates: []tls.Certificate{foreign.Issue(c.t, "alice").TLS}}
	c.expect("https://required/ failed", "https://unverified/ app")
	c.expectWarnings("ns/api Differs auth-tls-error-page", "ns/unverified Differs optional_no_ca",
		"ns/canary Conflict no other Ingress")
}

func rateLimits(c *cluster) {
	c.site("minute", "limit-rpm=1")
	c.site("burst", "limit-rpm=1", "limit-rps=100", "limit-burst-multiplier=2", "limit-whitelist=192.0.2.1")
	c.site("exempt", "limit-rpm=1", "limit-allowlist=127.0.0.0/8")
	c.site("second", "limit-rps=7")
	c.serve()

	for host, want := range map[string]int{"minute": 6, "burst": 3, "exempt": 10} {
		got := 0
		for range 10 {
			if text, _ := c.get(host + "/"); text == "app" {
				got++
			}
		}
		if got != want {
			c.t.Errorf("%s: %d of 10 requests were served, want %d", host, got, want)
		}
	}
	c.expectHeaders(c.expectWith("second/", "app"), "RateLimit-Policy", `"default";q=7;w=1`)
}

func cors(c *cluster) {
	c.users("ns/users", "auth")
	c.site("any", "enable-cors=true", "auth-type=basic", "auth-secret=users",
		"whitelist-source-range=192.0.2.1",
		"force-ssl-redirect=true")
	c.site("listed", "enable-cors=true", "cors-allow-origin=https://a.example, b.example",
		"cors-allow-methods=GET, put",
		"cors-allow-headers=X-Key", "cors-expose-headers=X-Id", "cors-max-age=600")
	c.site("anonymous", "enable-cors=true", "cors-allow-origin=https://a.example",
		"cors-allow-credentials=false")
	c.site("disabled", "cors-allow-origin=*")
	c.serve()
	const origin, credentials = "Access-Control-Allow-Origin", "Access-Control-Allow-Credentials"
	preflight := func(host, method, header, want string) *http.Response {
		c.t.Helper()
		got, response := c.send("OPTIONS", host+"/", "", "Origin", "https://a.example",
			"Access-Control-Request-Method", method, "Access-Control-Request-Headers", header)
		if got != want {
			c.t.Errorf("%s: the preflight for %s got %s, want %s", host, method, got, want)
		}
		return response
	}

	c.expectHeaders(preflight("any", "DELETE", "authorization", "204"), origin, "*", credentials, "")
	c.expectWith("https://any/", "403", "Authorization", ann)
	c.expectHeaders(preflight("listed", "PUT", "x-key", "204"), origin, "https://a.example",
		credentials, "true",
		"Access-Control-Max-Age", "600", "Access-Control-Allow-Headers", "x-key",
		"Access-Control-Allow-Methods", "GET, HEAD, POST, PUT")
	c.expectHeaders(c.expectWith("listed/", "app", "Origin", "https://a.example"),
		"Access-Control-Expose-Headers", "x-id")
	c.expectHeaders(c.expectWith("listed/", "app", "Origin", "https://b.example"), origin, "")
	c.expectHeaders(c.expectWith("anonymous/", "app", "Origin", "https://a.example"), origin,
		"https://a.example", credentials, "")
	preflight("disabled", "PUT", "x-key", "app")
	c.expectWarnings("ns/listed Ignored b.example")
}

func bodySize(c *cluster) {
	for i, test := range []struct {
		value string
		limit int
	}{{"", 1 << 20}, {"10", 10}, {"2K", 2 << 10}, {"2m", 2 << 20}, {"5t", 1 << 20}, {"0", -1},
		{"999999999999g", -1}} {
		host := fmt.Sprint("h", i)
		c.site(host, "proxy-body-size="+test.value)
		c.serve()
		for size, want := range map[int]string{max(0, test.limit): "app", test.limit + 1: "413",
			3 << 20: "413"} {
			if test.limit < 0 {
				want = "app"
			}
			if got, _ := c.send("POST", host+"/", strings.Repeat("x", size), "Expect",
				"100-continue"); got != want {
				c.t.Errorf("%d bytes with the limit %q: got %s, want %s", size, test.value, got, want)
			}
		}
	}
}

func timeouts(c *cluster) {
	c.start("app", http.HandlerFunc(func(_ http.ResponseWriter,
		r *http.Request) {
		<-r.Context().Done()
	}), nil)
	c.site("short", "proxy-read-timeout=1", "proxy-send-timeout=7", "proxy-connect-timeout=3600")
	c.site("invalid", "proxy-read-timeout=1800s", "proxy-connect-timeout=9")
	c.serve()

	c.expect("short/ 504")
	for name, want := range map[string]string{"short": "10m0s 1s 7s", "invalid": "9s 0s 0s"} { // 0s is the default
		t := c.resources.Routes["ns/ingress:"+name+"/0"].GetTimeouts()
		if got := fmt.Sprint(t.GetConnect().AsDuration(), t.GetResponseHeader().AsDuration(),
			t.GetIdle().AsDuration()); got != want {
			c.t.Errorf("%s: got the timeouts %s, want %s", name, got, want)
		}
	}
}

func retries(c *cluster) {
	var requests atomic.Int32
	for range 4 {
		c.start("app", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			w.WriteHeader(http.StatusBadGateway)
		}), nil)
	}
	c.site("default")
	c.site("status", "proxy-next-upstream=error timeout http_502")
	c.site("tries", "proxy-next-upstream=http_502", "proxy-next-upstream-tries=2")
	c.site("off", "proxy-next-upstream=off")
	c.serve()

	for host, want := range map[string]int32{"default": 1, "status": 3, "tries": 2, "off": 1} {
		c.expect(host + "/ 502")
		if got := requests.Swap(0); got != want {
			c.t.Errorf("%s: the backends got %d requests, want %d", host, got, want)
		}
	}
	c.expectWarnings()
}

func protocols(c *cluster) {
	ca, foreign := certtest.New(c.t), certtest.New(c.t)
	client := ca.Issue(c.t, "proxy")
	c.start("app", echo("app"), &tls.Config{
		Certificates: []tls.Certificate{ca.Issue(c.t, "app.internal").TLS},
		ClientAuth:   tls.RequestClientCert,
	})
	c.data("ns/trusted", map[string][]byte{"ca.crt": ca.PEM, "tls.crt": client.ChainPEM,
		"tls.key": client.KeyPEM})
	c.data("ns/foreign", map[string][]byte{"ca.crt": foreign.PEM})
	const https, verify = "backend-protocol=HTTPS", "proxy-ssl-verify=on"
	c.site("https", "backend-protocol=https", verify)
	c.site("grpcs", "backend-protocol=GRPCS")
	c.annotated("grpc", rules(rule("grpc", "Prefix / canary")), "backend-protocol=GRPC")
	c.site("verified", https, verify, "proxy-ssl-secret=ns/trusted", "proxy-ssl-name=app.internal")
	c.annotated("sibling", rules(rule("verified", "Prefix /sibling app")), https)
	c.site("name", https, verify, "proxy-ssl-secret=ns/trusted", "proxy-ssl-name=other.internal")
	c.site("foreign", https, verify, "proxy-ssl-secret=ns/foreign", "proxy-ssl-name=app.internal")
	c.serve()

	c.expectHeaders(c.expectWith("https/", "app"), ">Proto", "HTTP/1.1", ">Client-Certificates", "0")
	c.expectHeaders(c.expectWith("grpcs/", "app"), ">Proto", "HTTP/2.0")
	c.expectHeaders(c.expectWith("grpc/", "canary"), ">Proto", "HTTP/2.0")
	c.expectHeaders(c.expectWith("verified/", "app"), ">Client-Certificates", "1")
	c.expectHeaders(c.expectWith("verified/sibling", "app"), ">Client-Certificates", "1")
	c.expect("name/ 502", "foreign/ 502")
	c.expectWarnings("ns/https Ignored proxy-ssl-verify")
}

// pods gives each of the Services three endpoints, which respond with the Service's name and a number.
func (c *cluster) pods(services ...string) {
	for _, service := range services {
		for i := range 3 {
			c.start(service, echo(fmt.Sprint(service, i)), nil)
		}
	}
}

// browse requests the URLs in turn with one cookie jar, and returns the number of different responses.
func (c *cluster) browse(urls ...string) int {
	jar, _ := cookiejar.New(nil)
	seen := map[string]bool{}
	for _, address := range slices.Repeat(urls, 12) {
		u, _ := url.Parse("http://" + address)
		var cookies []string
		for _, cookie := range jar.Cookies(u) {
			cookies = append(cookies, cookie.String())
		}
		text, response := c.get(address, "Cookie", strings.Join(cookies, "; "))
		jar.SetCookies(u, response.Cookies())
		seen[text] = true
	}
	return len(seen)
}

func affinity(c *cluster) {
	c.pods("app", "canary")
	c.annotated("two", rules(rule("two", "Prefix / app", "Prefix /api canary")), "affinity=cookie",
		"session-cookie-name=route")
	c.annotated("regex", rules(rule("regex", "Prefix / app",
		"ImplementationSpecific /api(/|$)(.*) canary")), "affinity=cookie",
		"use-regex=true", "session-cookie-expires=60")
	c.site("options", "affinity=cookie", "session-cookie-path=/app", "session-cookie-max-age=3600",
		"session-cookie-samesite=Strict",
		"session-cookie-domain=example.com")
	c.site("none", "session-cookie-name=route")
	c.site("divided", "affinity=cookie")
	c.annotated("canary", rules(rule("divided", "Prefix / canary")), "canary=true",
		"canary-weight=50", "canary-by-header=X-Canary")
	c.serve()

	for urls, want := range map[string]int{"two/ two/api/cart": 2,
		"regex/ regex/api regex/api/x": 2, "none/": 3, "divided/": 1} {
		if got := c.browse(strings.Fields(urls)...); got != want {
			c.t.Errorf("%s: reached %d endpoints, want %d", urls, got, want)
		}
	}
	_, response := c.get("options/app")
	got := response.Cookies()[0]
	if got.Value = ""; got.String() != "INGRESSCOOKIE=; Path=/app; Max-Age=3600; HttpOnly; "+
		"SameSite=Strict" {
		c.t.Errorf("got the cookie %s", got)
	}
	if _, response := c.get("regex/"); response.Cookies()[0].MaxAge != 60 {
		c.t.Errorf("got the cookie %s, want Max-Age=60", response.Cookies()[0])
	}
	c.expectWarnings("ns/options Differs session-cookie-domain")
}

func balancing(c *cluster) {
	c.pods("app")
	c.site("address", "upstream-hash-by=$binary_remote_addr")
	c.site("header", "upstream-hash-by=$http_x_user")
	c.site("ewma", "load-balance=ewma")
	c.serve()

	if got := c.browse("address/a", "address/b"); got != 1 {
		c.t.Errorf("one client reached %d endpoints, want 1", got)
	}
	seen := map[string]bool{}
	for i := range 60 {
		first, _ := c.get("header/", "X-User", fmt.Sprint(i))
		c.expectWith("header/other", first, "X-User", fmt.Sprint(i))
		seen[first] = true
	}
	if len(seen) < 2 {
		c.t.Errorf("60 users reached only %v", seen)
	}
	if got := c.resources.Pools["ns/ingress:ewma/0"].GetLoadBalancing().GetPolicy().String(); !strings.Contains(got, "EWMA") {
		c.t.Errorf("got the policy %s, want EWMA", got)
	}
	c.expectWarnings()
}

func canary(c *cluster) {
	c.services("ns/empty")
	c.servers["empty"] = nil
	c.users("ns/users", "auth")
	add := func(host, service string, annotations ...string) { // the canary is older
		c.annotated("canary-"+host, rules(rule(host, "Prefix / "+service)),
			append(annotations, "canary=true")...)
		c.site(host)
	}
	add("order", "canary", "canary-by-header=X-Canary", "canary-by-cookie=beta", "canary-weight=100")
	add("value", "canary", "canary-by-header=X-Canary", "canary-by-header-value=a*",
		"canary-by-header-pattern=b")
	add("pattern", "canary", "canary-by-header=X-Canary", "canary-by-header-pattern=^eu-",
		"canary-by-cookie=beta")
	add("weight", "canary", "canary-weight=250", "canary-weight-total=1000")
	add("empty", "empty", "canary-by-header=X-Canary", "canary-weight=99")
	add("missing", "missing", "canary-weight=100")
	c.annotated("main", rules(rule("inherit", "ImplementationSpecific /api/(.*) app")),
		"auth-type=basic", "auth-secret=users",
		"rewrite-target=/$1")
	c.annotated("inherit", rules(rule("inherit", "ImplementationSpecific /api/(.*) canary",
		"Prefix /own canary")),
		"canary=true", "canary-weight=100")
	c.serve()

	c.expectWith("order/", "canary", "X-Canary", "always", "Cookie", "beta=never")
	c.expectWith("order/", "app", "X-Canary", "never", "Cookie", "beta=always")
	c.expectWith("order/", "app", "X-Canary", "other", "Cookie", "a=1; beta=never")
	c.expectWith("order/", "canary", "Cookie", "alphabeta=never")
	c.expectWith("value/", "canary", "X-Canary", "a*")
	c.expectWith("value/", "app", "X-Canary", "always")
	c.expectWith("value/", "app", "X-Canary", "b")
	c.expectWith("pattern/", "canary", "X-Canary", "eu-west")
	c.expectWith("pattern/", "canary", "X-Canary", "us", "Cookie", "beta=always")
	c.expectWith("empty/", "app", "X-Canary", "always")
	c.expect("pattern/ app", "empty/ app", "empty/ app", "missing/ app", "inherit/api/x 401",
		"inherit/own 401")
	c.expectHeaders(c.expectWith("inherit/api/x", "canary", "Authorization", ann), "Received", "inherit/x")

	canaries := 0
	for range 400 {
		if got, _ := c.get("weight/"); got == "canary" {
			canaries++
		}
	}
	if canaries < 50 || canaries > 150 { // over five standard deviations
		c.t.Errorf("the canary got %d of 400 requests, want about 100", canaries)
	}
	c.expectWarnings("ns/canary-missing NotFound missing", "ns/canary-missing Conflict no requests",
		"ns/inherit Conflict /own")
}

func passthrough(c *cluster) {
	pair := certtest.New(c.t).Issue(c.t, "a.com")
	c.start("app", echo("app"), &tls.Config{Certificates: []tls.Certificate{pair.TLS}})
	c.users("ns/users", "auth")
	c.site("a.com", "ssl-passthrough=true", "auth-type=basic", "auth-secret=users")
	c.annotated("other", rules(rule("b.com", "Prefix / canary")))
	c.serve()
	c.expect("https://a.com/ 401")
	c.expectWith("https://a.com/", "app", "Authorization", ann)
	c.expectWarnings("ns/a.com Differs ingress.sslPassthrough")

	c.restart()
	c.converter.Config.SSLPassthrough = true
	c.serve()
	c.expectCertificate("a.com", pair)
	c.expect("https://a.com/ app", "a.com/ 401", "https://b.com/ canary")
	c.expectWarnings()
}

func otherBackends(c *cluster) {
	var copied atomic.Value
	c.start("mirror", http.HandlerFunc(func(_ http.ResponseWriter,
		r *http.Request) {
		copied.Store(r.RequestURI)
	}), nil)
	c.services("ns/empty")
	c.servers["empty"] = nil
	c.objects.Services = append(c.objects.Services,
		object[corev1.Service](c, "ns/external", "spec: {type: ExternalName, externalName: outside.test}"))
	c.annotated("backup", rules(rule("backup", "Prefix / empty", "Prefix /app app")),
		"default-backend=canary")
	c.site("mirrored", "mirror-target=http://mirror.test$request_uri")
	c.annotated("external", rules(rule("external", "Prefix / external")))
	c.serve()

	c.expect("backup/ canary", "backup/app app", "mirrored/x?q=1 app", "external/ 503")
	testenv.Eventually(c.t, "the mirror gets a copy", func() bool { return copied.Load() == "/x?q=1" })

	c.restart()
	c.converter.Config.ExternalNames = true
	c.serve()
	c.expectHeaders(c.expectWith("external/x", "outside"), "Received", "external/x")
}

func responseHeaders(c *cluster) {
	c.settings("global-allowed-response-headers: X-Frame-Options")
	c.configMap("ns/headers", "data: {X-Frame-Options: '{host} $host'}")
	c.site("custom", "custom-headers=ns/headers")
	c.site("domain", "proxy-cookie-domain=internal example.com")
	c.site("path", "proxy-cookie-path=/app/ /")
	c.site("location", "proxy-redirect-from=http://internal/", "proxy-redirect-to=https://$host/")
	c.serve()

	for _, test := range [][4]string{
		{"custom", "X-Frame-Options", "DENY", "{host} $host"},
		{"domain", "Set-Cookie", "a=1; domain=.Internal; Secure", "a=1; domain=.example.com; Secure"},
		{"domain", "Set-Cookie", "a=1; Domain=internal.org", "a=1; Domain=internal.org"},
		{"path", "Set-Cookie", "a=/app/; Path=/app/x", "a=/app/; Path=/x"},
		{"location", "Refresh", "1; url=http://internal/x", "1; url=https://location/x"},
		{"location", "Location", "http://internal/x", "https://location/x"},
	} {
		c.expectHeaders(c.expectWith(test[0]+"/?header="+url.QueryEscape(test[1]+":"+test[2]),
			"app"), test[1], test[3])
	}
	c.expectWarnings()
}

func TestRefusals(t *testing.T) {
	c := newNginxCluster(t)
	c.converter.Config.ExternalNames = true
	c.services("ns/app")
	c.users("ns/users", "auth")
	c.users("other/users", "auth")
	c.data("ns/garbage", map[string][]byte{"auth": []byte("password"), "ca.crt": []byte("password")})
	c.users("ns/token", "auth")
	c.objects.Secrets[len(c.objects.Secrets)-1].Type = corev1.SecretTypeServiceAccountToken
	c.configMap("other/headers", "data: {X-Key: password}")
	const basic = "auth-type=basic|"

	var want []string
	for i, test := range [][2]string{
		{"server-snippet=x", "server-snippet: not supported"},
		{"enable-modsecurity=true", "enable-modsecurity"},
		{"custom-http-errors=404", "custom-http-errors"}, {"limit-connections=5", "limit-connections"},
		{"backend-protocol=FCGI", "FCGI"}, {"auth-type=digest|auth-secret=users", "only basic"},
		{"auth-type=basic", "missing the name"}, {basic + "auth-secret=missing", "does not exist"},
		{basic + "auth-secret=other/users", "allow-cross-namespace-resources"},
		{basic + "auth-secret=token", "service account"}, {basic + "auth-secret=garbage", "users_file"},
		{basic + "auth-secret=users|auth-url=http://auth", "cannot be combined"},
		{"auth-tls-secret=other/users", "allow-cross-namespace-resources"},
		{"auth-tls-secret=ns/garbage", "ca_file"},
		{"backend-protocol=HTTPS|proxy-ssl-secret=other/users", "allow-cross-namespace-resources"},
		{"auth-url=http://auth|auth-proxy-set-headers=other/headers", "allow-cross-namespace-resources"},
		{"custom-headers=other/headers", "global-allowed-response-headers"},
		{"whitelist-source-range=office", "not an address"}, {"whitelist-source-range= ", "empty"},
		{"denylist-source-range=10.0.0.0/33", "not an address"}, {"limit-rps=ten", "not a number"},
		{"auth-url=http://127.0.0.1/", "loopback"}, {"auth-url=http://[::ffff:169.254.1.1]/", "link-local"},
		{"auth-url=http://LOCALHOST./", "loopback"}, {"auth-url=http://10.0.0.1:7410/", "port 7410"},
		{"auth-url=http://$http_x_auth/", "only supported variable"}, {"auth-url=auth", "url"},
		{"auth-url=http://auth|auth-method=POST", "only GET"},
		{"mirror-target=http://0.0.0.0$request_uri", "loopback"},
		{"rewrite-target=/$geoip_city", "$geoip_city"}, {"upstream-vhost=a\r\nX-Admin: 1", "Host"},
		{"permanent-redirect=https://a\"}, port: 1}", "redirect"},
		{"server-alias=~^www", "not a host name"},
		{"server-alias=10.1.2.3", "not a host name"}, {"rewrite-target=/index.php?$1", "fixed name"},
		{"upstream-hash-by=$arg_id", "must be one of"},
	} {
		host := fmt.Sprint("h", i)
		c.site(host, strings.Split(test[0], "|")...)
		want = append(want, "ns/"+host+" UnsupportedAnnotations "+test[1])
		defer c.expect(host + "/ 503")
	}
	for i, host := range []string{"*.a.com", ""} {
		c.annotated(fmt.Sprint("variable", i), rules(rule(host, "Prefix / app")),
			"auth-url=https://$host/auth")
		want = append(want, fmt.Sprint("ns/variable", i, " UnsupportedAnnotations $host requires"))
	}
	c.annotated("lookahead", rules(rule("lookahead", "ImplementationSpecific /(?!a) app")),
		"use-regex=true")
	c.objects.Services = append(c.objects.Services,
		object[corev1.Service](c, "ns/local", "spec: {type: ExternalName, externalName: localhost}"))
	c.annotated("local", rules(rule("local", "Prefix / local")))
	c.site("harmless", "enable-modsecurity=false", "limit-connections=0", "server-snippet=",
		"proxy-buffer-size=16k",
		"whitelist-source-ranges=192.0.2.1")
	c.serve()

	c.expect("x.a.com/ 503", "lookahead/b 503", "local/ 503", "harmless/ app")
	c.expectWarnings(append(want, "ns/lookahead UnsupportedAnnotations lookaheads",
		"ns/local UnsupportedAnnotations loopback",
		"ns/harmless Ignored did you mean whitelist-source-range")...)
	for _, r := range c.reports {
		if got := fmt.Sprint(r.Warnings(c.result)); strings.Contains(got, "password") ||
			strings.Contains(got, "sha256") {
			t.Errorf("a warning may quote a secret: %s", got)
		}
	}
	if !c.resources.Listener.GetNoLocalBackends() {
		t.Error("nodes may connect to names that resolve to local addresses")
	}
}
