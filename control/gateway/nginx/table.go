package nginx

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

type class string

const (
	translated class = "translated"
	harmless   class = "harmless"
	refused    class = "refused"
)

// annotation describes annotations that work together.
type annotation struct {
	names []string
	class class
	doc   string

	// ingress runs once per Ingress. access runs for each path, and proxy for each path that has a
	// backend. They also run if no annotation is set, to apply the defaults.
	ingress       func(*Annotations)
	access, proxy func(*builder)
	// neutral reports whether a lowercase value of a refused annotation has no effect.
	neutral func(string) bool
}

func isFalse(text string) bool {
	set, err := strconv.ParseBool(text)
	return err == nil && !set
}

func isOneOf(values ...string) func(string) bool {
	return func(text string) bool { return slices.Contains(values, text) }
}

// table has every annotation of ingress-nginx. Its functions run in this order.
var table = []annotation{{
	names: strings.Fields("ssl-redirect force-ssl-redirect preserve-trailing-slash"),
	class: translated, access: (*builder).addHTTPS,
	doc: "redirects to HTTPS. A trailing slash is always preserved",
}, {
	names: strings.Fields(`permanent-redirect permanent-redirect-code temporal-redirect
		temporal-redirect-code`),
	class: translated, access: (*builder).addRedirect,
	doc: "redirects, before logins and allow lists. `$scheme` means `https`",
}, {
	names: strings.Fields("app-root"),
	class: translated, ingress: (*Annotations).readAppRoot,
	doc: "redirects `/` of the whole host, with a relative `Location`",
}, {
	names: strings.Fields("from-to-www-redirect"),
	class: translated, ingress: (*Annotations).readWWWRedirect,
	doc: "redirects the host's name with or without `www.`; to HTTPS if the host has TLS",
}, {
	names: strings.Fields("server-alias"),
	class: translated,
	doc:   "further names of the host. A wildcard matches one label, and a regex is refused",
}, {
	names: strings.Fields("use-regex rewrite-target x-forwarded-prefix"),
	class: translated, proxy: (*builder).addRewrite,
	doc: "regex paths, and rewrites; a URL as the target redirects. A regex with a lookahead or a " +
		"backreference is refused",
}, {
	names: strings.Fields("allowlist-source-range whitelist-source-range denylist-source-range"),
	class: translated, access: (*builder).addAddressLists,
	doc: "allows and denies clients by address",
}, {
	names: strings.Fields("auth-type auth-secret auth-secret-type auth-realm"),
	class: translated, access: (*builder).addBasicAuth,
	doc: "basic authentication. Refused are `digest`, a combination with `auth-url`, and passwords " +
		"in plain text, DES or `$1$`",
}, {
	names: strings.Fields(`auth-url auth-method auth-signin auth-signin-redirect-param
		auth-response-headers auth-proxy-set-headers auth-request-redirect enable-global-auth`),
	class: translated, access: (*builder).addForwardAuth,
	doc: "external authentication, with `GET`. `$host` in `auth-url` is the rule's host, and is " +
		"refused for a wildcard or no host",
}, {
	names: strings.Fields("satisfy"),
	class: translated, access: (*builder).addSatisfy,
	doc: "with `any`, allowed addresses need no login, and all others can log in",
}, {
	names: strings.Fields(`auth-tls-secret auth-tls-verify-client auth-tls-verify-depth
		auth-tls-match-cn auth-tls-pass-certificate-to-upstream auth-tls-error-page`),
	class: translated, ingress: (*Annotations).readClientAuth,
	doc: "client certificates for the whole host. Without a valid one, the handshake fails, so " +
		"there is no error page. A rule without a host is refused",
}, {
	names: strings.Fields("limit-rps limit-rpm limit-burst-multiplier limit-allowlist limit-whitelist"),
	class: translated, access: (*builder).addRateLimit,
	doc: "limits requests per client and node. Each path counts separately, and the status is 429",
}, {
	names: strings.Fields(`enable-cors cors-allow-origin cors-allow-methods cors-allow-headers
		cors-expose-headers cors-allow-credentials cors-max-age`),
	class: translated, access: (*builder).addCORS,
	doc: "CORS. The origin `*` is sent without `Access-Control-Allow-Credentials`, which browsers " +
		"ignore there. Other origins get 403 for a preflight, and never the backend's own CORS " +
		"headers. An `OPTIONS` request that is not a preflight is forwarded",
}, {
	names: strings.Fields("proxy-body-size"),
	class: translated, proxy: (*builder).addBodyLimit,
	doc: "limits the request body; the default is 1 MiB",
}, {
	names: strings.Fields("proxy-connect-timeout proxy-read-timeout proxy-send-timeout"),
	class: translated, proxy: (*builder).addTimeouts,
	doc: "timeouts in seconds. Within a body, the longer of the last two applies. Without " +
		"`proxy-read-timeout`, a WebSocket may be idle for an hour",
}, {
	names: strings.Fields("proxy-next-upstream proxy-next-upstream-tries"),
	class: translated, proxy: (*builder).addRetries,
	doc: "retries. A request that cannot connect always tries other endpoints, and only " +
		"idempotent requests are sent twice",
}, {
	names: strings.Fields("backend-protocol proxy-ssl-secret proxy-ssl-verify proxy-ssl-name"),
	class: translated, proxy: (*builder).addProtocol,
	doc: "`HTTP`, `HTTPS`, `GRPC` or `GRPCS`; others are refused. The backend's certificate is " +
		"verified only with `proxy-ssl-secret` and `proxy-ssl-verify`",
}, {
	names: strings.Fields("upstream-vhost"),
	class: translated, proxy: (*builder).addHost,
	doc: "the `Host` header for the backend",
}, {
	names: strings.Fields(`affinity session-cookie-name session-cookie-path session-cookie-max-age
		session-cookie-expires session-cookie-samesite session-cookie-domain`),
	class: translated, proxy: (*builder).addAffinity,
	doc: "cookie affinity. The cookie has no `Domain`, and by default `SameSite=Lax`. Clients get " +
		"a new endpoint once, when they move to PyServe",
}, {
	names: strings.Fields("load-balance upstream-hash-by"),
	class: translated, proxy: (*builder).addBalancing,
	doc: "`round_robin` or `ewma`; or a hash of the client's address, the path, a header or a cookie",
}, {
	names: strings.Fields(`canary canary-by-header canary-by-header-value canary-by-header-pattern
		canary-by-cookie canary-weight canary-weight-total`),
	class: translated,
	doc: "sends some requests for a path of another Ingress to this Service, under that Ingress's " +
		"annotations",
}, {
	names: strings.Fields("ssl-passthrough"),
	class: translated, ingress: (*Annotations).readPassthrough, proxy: (*builder).addPassthrough,
	doc: "with the chart's `ingress.sslPassthrough`, forwards the host's TLS connections to the " +
		"Service of `/`. No other annotation applies to them",
}, {
	names: strings.Fields("default-backend"),
	class: translated, proxy: (*builder).addBackup,
	doc: "a Service for the time without endpoints. It gets no `X-Code` or similar headers",
}, {
	names: strings.Fields(`custom-headers proxy-cookie-domain proxy-cookie-path proxy-redirect-from
		proxy-redirect-to`),
	class: translated, proxy: (*builder).addResponseEdits,
	doc: "edits response headers. Regexes, and both cookie annotations together, are refused",
}, {
	names: strings.Fields("mirror-target"),
	class: translated, proxy: (*builder).addMirror,
	doc: "mirrors requests with bodies of up to 64 KiB. The URL must end in `$request_uri`",
}, {
	names: strings.Fields(`client-body-buffer-size proxy-buffer-size proxy-buffering
		proxy-buffers-number proxy-busy-buffers-size proxy-max-temp-file-size proxy-request-buffering`),
	class: harmless,
	doc:   "requests and responses are streamed",
}, {
	names: strings.Fields(`connection-proxy-header proxy-http-version proxy-next-upstream-timeout
		auth-keepalive auth-keepalive-requests auth-keepalive-share-vars auth-keepalive-timeout
		proxy-ssl-server-name http2-push-preload`),
	class: harmless,
	doc:   "nodes manage their connections themselves, and always send SNI",
}, {
	names: strings.Fields("service-upstream"),
	class: harmless, ingress: (*Annotations).remarkServiceUpstream,
	doc: "requests go to the Service's endpoints, which a service mesh's own routing does not see",
}, {
	names: strings.Fields("auth-cache-key auth-cache-duration auth-always-set-cookie"),
	class: harmless,
	doc:   "the authentication service is asked for every request, and its cookies are always sent",
}, {
	names: strings.Fields(`affinity-mode affinity-canary-behavior session-cookie-change-on-failure
		session-cookie-conditional-samesite-none session-cookie-secure`),
	class: harmless,
	doc:   "a client keeps its endpoint while that is ready, and the cookie is `Secure` only over HTTPS",
}, {
	names: strings.Fields(`relative-redirects use-port-in-redirects disable-proxy-intercept-errors
		ssl-prefer-server-ciphers upstream-hash-by-subset-size`),
	class: harmless,
	doc:   "no effect",
}, {
	names: strings.Fields(`enable-access-log enable-rewrite-log enable-opentelemetry
		opentelemetry-operation-name opentelemetry-trust-incoming-span`),
	class: harmless,
	doc:   "the access log is a [node parameter](chart.md#node-parameters), and there are no traces",
}, {
	names: strings.Fields(`auth-snippet configuration-snippet server-snippet stream-snippet
		modsecurity-snippet modsecurity-transaction-id`),
	class: refused,
	doc:   "nginx directives",
}, {
	names: strings.Fields("enable-modsecurity enable-owasp-core-rules upstream-hash-by-subset"),
	class: refused, neutral: isFalse,
	doc: "unless `false`",
}, {
	names: strings.Fields("limit-connections limit-rate limit-rate-after"),
	class: refused, neutral: isOneOf("0"),
	doc: "unless `0`",
}, {
	names: strings.Fields("mirror-request-body"),
	class: refused, neutral: isOneOf("on"),
	doc: "unless `on`",
}, {
	names: strings.Fields(`custom-http-errors fastcgi-index fastcgi-params-configmap mirror-host
		ssl-ciphers proxy-ssl-ciphers proxy-ssl-protocols proxy-ssl-verify-depth`),
	class: refused,
	doc:   "no equivalent",
}}

var knownNames = func() (names []string) {
	for _, row := range table {
		names = append(names, row.names...)
	}
	return names
}()

// Reference returns the annotations as a Markdown table.
func Reference() string {
	var b strings.Builder
	b.WriteString("| annotations | result | notes |\n|---|---|---|\n")
	for _, row := range table {
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", strings.Join(row.names, "`, `"), row.class, row.doc)
	}
	return b.String()
}
