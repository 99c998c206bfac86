package nginx

import (
	"cmp"
	"errors"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
)

// This file translates the annotations that decide how a request is forwarded.

func (b *builder) addForwardingHeaders() {
	edits := b.section("request_headers")
	edits["set"] = maps.Clone(b.settings.forwarded)
	if !b.settings.underscores {
		edits["remove_underscores"] = true
	}

	removed := []string{"Proxy"}
	// Via keeps nginx pods from compressing. An external name needs it, as it may lead back here.
	if b.Backend["host"] == nil {
		removed = append(removed, "Via")
	}
	if auth, _ := b.route.options["auth"].(options); auth["basic"] != nil {
		removed = append(removed, "Authorization")
	}
	edits["remove"] = removed
}

var groupNumber = regexp.MustCompile(`\$(\d)`)

func (b *builder) addRewrite() {
	const name = "rewrite-target"
	if !b.rewrites(b.Path) || b.CatchAll {
		return
	}
	// Nodes keep the query.
	target := strings.NewReplacer("$request_uri", "$uri", "$is_args$args", "").Replace(b.text(name))
	path, query, _ := strings.Cut(target, "?")
	rewrite := b.section("rewrite")
	template := func(text string) string { return b.template(name, text) }
	if !strings.HasPrefix(path, "/") { // only with its own regex can a target begin with a group
		rewrite["regex"] = "^.*?(?:" + b.Regex + ").*"
		template = func(text string) string {
			return groupNumber.ReplaceAllString(b.template(name, text), "{$1}")
		}
	}
	rewrite["to"] = template(path)
	if strings.HasSuffix(target, "?") {
		b.refuse(name, "removing the query is not supported")
	}
	for pair := range strings.SplitSeq(query, "&") {
		decoded, err := url.QueryUnescape(pair)
		key, text, _ := strings.Cut(decoded, "=")
		switch {
		case isOneOf("", "$args", "$query_string")(pair):
		case err != nil || strings.Contains(key, "$"):
			b.refuse(name, "%s is not a parameter with a fixed name", visible.Quote(pair))
		default:
			b.section("rewrite", "query", "set")[key] = template(text)
		}
	}

	if prefix := b.text("x-forwarded-prefix"); prefix != "" {
		b.section("request_headers", "set")["X-Forwarded-Prefix"] = b.template("x-forwarded-prefix", prefix)
	} else { // nodes would derive it from the rewrite
		edits := b.section("request_headers")
		edits["remove"] = append(edits["remove"].([]string), "X-Forwarded-Prefix")
	}
}

func (b *builder) addHost() {
	if host := b.text("upstream-vhost"); host != "" {
		b.section("request_headers", "set")["Host"] = b.template("upstream-vhost", host)
		b.route.options["preserve_host"] = false
	}
}

var sizePattern = regexp.MustCompile(`^(\d{1,18})([kmg]?)$`)

func parseSize(text string) (int64, error) {
	const maxSize = 1 << 40 // of max_body_bytes
	parts := sizePattern.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text)))
	if parts == nil {
		return 0, errors.New("invalid size")
	}
	n, err := strconv.ParseInt(parts[1], 10, 64)
	shift := map[string]int{"k": 10, "m": 20, "g": 30}[parts[2]]
	return min(n, maxSize>>shift) << shift, err
}

func (b *builder) addBodyLimit() {
	if size := value(b.Annotations, "proxy-body-size", 1<<20, parseSize); size > 0 {
		b.route.options["max_body_bytes"] = size
	}
}

func (b *builder) addTimeouts() {
	const maxConnect, maxTimeout = 10 * time.Minute, 366 * 24 * time.Hour
	seconds := func(name string, fallback int) time.Duration {
		return min(time.Duration(cmp.Or(b.int(name, 0), fallback))*time.Second, maxTimeout)
	}
	read := seconds("proxy-read-timeout", 60)

	timeouts := b.section("timeouts")
	timeouts["connect"] = min(seconds("proxy-connect-timeout", 5), maxConnect)
	timeouts["response_header"] = read
	timeouts["idle"] = max(read, seconds("proxy-send-timeout", 60)) // one timeout covers both directions
	if b.int("proxy-read-timeout", 0) > 0 {
		timeouts["websocket_idle"] = read
	}
}

func (b *builder) addRetries() {
	const name, maxAttempts = "proxy-next-upstream", 100
	if !b.has(name) && !b.has(name+"-tries") {
		return
	}
	attempts := min(cmp.Or(b.int(name+"-tries", 3), maxAttempts)-1, maxAttempts) // 0 tries is no limit
	on := []any{"connect_failure"}
	for _, word := range strings.Fields(cmp.Or(b.text(name), "error timeout")) {
		status, err := strconv.Atoi(strings.TrimPrefix(word, "http_"))
		switch {
		case word == "off":
			attempts = 0
		case word == "non_idempotent":
			b.differ(name, "a request that is not idempotent is never sent twice")
		case err == nil && !slices.Contains(on, any(status)):
			on = append(on, status)
		}
	}

	b.route.options["retries"] = options{"attempts": attempts, "on": on}
	if attempts == 0 {
		b.route.options["retries"] = options{"attempts": 0}
	}
}

func (b *builder) addProtocol() {
	const name = "backend-protocol"
	switch protocol := strings.ToUpper(b.text(name)); protocol {
	case "", "HTTP":
	case "HTTPS":
		b.originateTLS()
	case "GRPCS":
		b.originateTLS()
		fallthrough
	case "GRPC":
		b.route.protocol["http2"] = true
	case "FCGI", "AUTO_HTTP", "AJP":
		b.refuse(name, "%s is not supported", protocol)
	default:
		b.remark(name, "the invalid value %s is ignored, as by ingress-nginx", visible.Quote(protocol))
	}
}

// addPassthrough uses TLS for the requests that reach the backend of "/" although the Ingress has
// ssl-passthrough: those over plain HTTP, and all if passthrough is disabled.
func (b *builder) addPassthrough() {
	if b.bool("ssl-passthrough", false) && b.Path == "/" && b.route.protocol["ssl"] == nil {
		b.originateTLS()
	}
}

func (b *builder) originateTLS() {
	const name = "proxy-ssl-secret"
	r := b.route
	r.protocol["ssl"], r.protocol["http2"] = true, r.protocol["http2"] == true
	tls := b.section("tls")
	tls["insecure_skip_verify"] = true
	if !b.has(name) {
		if b.text("proxy-ssl-verify") == "on" {
			b.remark("proxy-ssl-verify", "ignored without proxy-ssl-secret, as by ingress-nginx")
		}
		return
	}
	secret, ok := b.secret(name)
	if !ok {
		return
	}

	r.ownTLS = true
	data := secret.Data
	if cert, key := data[corev1.TLSCertKey], data[corev1.TLSPrivateKeyKey]; len(cert) > 0 && len(key) > 0 {
		tls["cert_file"] = b.addFile(r.files, secret, cert)
		tls["key_file"] = b.addFile(r.files, secret, key)
	}
	if serverName := b.text("proxy-ssl-name"); serverName != "" {
		tls["server_name"] = serverName
	}
	if b.text("proxy-ssl-verify") == "on" && len(data["ca.crt"]) > 0 {
		tls["ca_file"] = b.addFile(r.files, secret, data["ca.crt"])
		delete(tls, "insecure_skip_verify")
	}
}

func (b *builder) addAffinity() {
	if b.text("affinity") != "cookie" {
		return
	}
	sticky := b.section("sticky")
	sticky["cookie"] = cmp.Or(b.text("session-cookie-name"), "INGRESSCOOKIE")

	path := b.Path
	if b.Regex != "" { // the last directory that all matching paths have
		literal := "/" + strings.TrimPrefix(LiteralPrefix(path), "/")
		path = literal[:strings.LastIndexByte(literal, '/')+1]
		if literal == b.Path || strings.HasPrefix(b.Path, literal+"(/") {
			path = literal
		}
	}
	if encoded, err := syntax.NormalizePath(path); err == nil {
		path = encoded
	}
	sticky["path"] = cmp.Or(b.text("session-cookie-path"), path)

	const maxTTL = 400 * 24 * time.Hour // browsers keep no cookie for longer
	if ttl := cmp.Or(b.int("session-cookie-max-age", 0), b.int("session-cookie-expires", 0)); ttl > 0 {
		sticky["ttl"] = min(time.Duration(ttl)*time.Second, maxTTL)
	}
	if site := strings.ToLower(b.text("session-cookie-samesite")); isOneOf("none", "strict")(site) {
		sticky["same_site"] = site
	}
	if b.has("session-cookie-domain") {
		b.differ("session-cookie-domain", "the cookie is valid only for the host that sets it")
	}
}

func (b *builder) addBalancing() {
	const name = "upstream-hash-by"
	hash := options{}
	switch key := strings.Trim(b.text(name), "${}"); {
	case !b.has(name):
		if b.text("load-balance") == "ewma" {
			b.section("load_balancing")["policy"] = "p2c_ewma"
		}
		return
	case key == "remote_addr" || key == "binary_remote_addr":
		hash["on"] = "client_ip"
	case key == "uri" || key == "request_uri":
		hash["on"] = "path"
	case strings.HasPrefix(key, "http_") && !strings.Contains(key, "$"):
		hash["on"], hash["name"] = "header", strings.ReplaceAll(key[len("http_"):], "_", "-")
	case strings.HasPrefix(key, "cookie_") && !strings.Contains(key, "$"):
		hash["on"], hash["name"] = "cookie", key[len("cookie_"):]
	default:
		b.refuse(name, "must be one of $remote_addr, $request_uri, $uri, $http_NAME and $cookie_NAME")
		return
	}
	b.route.options["load_balancing"] = options{"policy": "ring_hash", "hash": hash}
}

func (b *builder) addBackup() {
	const name = "default-backend"
	if !b.has(name) || b.text(name) == b.Service {
		return
	}
	service, ok := b.lookup("Service", b.ingress.Namespace, b.text(name)).(*corev1.Service)
	if !ok || len(service.Spec.Ports) == 0 || service.Spec.Type == corev1.ServiceTypeExternalName {
		b.remark(name, "ignored, because there is no Service %s with a port and endpoints",
			visible.Quote(b.text(name)))
		return
	}
	b.route.backup = Backend(service, service.Spec.Ports[0])
	b.differ(name, "the Service %s gets the request without X-Code and similar headers", service.Name)
}

// Backend returns the entry of a route's backends for a port of a Service.
func Backend(service *corev1.Service, port corev1.ServicePort) options {
	backend := options{"kubernetes": service.Namespace + "/" + service.Name}
	if port.Name != "" { // a number would select the pod's port
		backend["port"] = port.Name
	}
	return backend
}

func (b *builder) addMirror() {
	const name = "mirror-target"
	if !b.has(name) {
		return
	}
	origin, ok := strings.CutSuffix(b.text(name), "$request_uri")
	u, err := url.Parse(strings.TrimSuffix(origin, "/"))
	if !ok || err != nil || u.Path != "" || u.RawQuery != "" || !isOneOf("http", "https")(u.Scheme) {
		b.refuse(name, "must have the form https://HOST$request_uri")
		return
	}

	mirror := options{"host": u.Hostname(), "port": cmp.Or(u.Port(), "80")}
	if u.Scheme == "https" {
		mirror["port"], mirror["ssl"] = cmp.Or(u.Port(), "443"), true
		mirror["tls"] = options{"insecure_skip_verify": true}
	}
	if err := CheckDestination(u.Hostname(), u.Port()); err != nil {
		b.refuse(name, "%v", err)
	}
	b.route.options["mirror"] = mirror
	b.differ(name, "copies keep the request's Host header, and bodies over 64 KiB are not mirrored")
}
