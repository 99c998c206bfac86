package nginx

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
)

// networks returns the first list that is set. An invalid one refuses the Ingress.
func (b *builder) networks(names ...string) []netip.Prefix {
	i := slices.IndexFunc(names, b.has)
	if i < 0 {
		return nil
	}
	networks, err := parseNetworks(b.text(names[i]))
	if err != nil {
		b.refuse(names[i], "%v", err)
	}
	return networks
}

func (b *builder) addAddressLists() {
	r := b.route
	r.allow = b.networks("allowlist-source-range", "whitelist-source-range")
	r.deny = slices.Concat(b.networks("denylist-source-range"), b.settings.blocked)
	if r.allow != nil && complement(r.allow) != nil {
		b.section("ip")["allow"] = networkTexts(r.allow)
	}
	if r.deny != nil {
		b.section("ip")["deny"] = networkTexts(r.deny)
	}
}

// isBelow reports whether the location's path begins with one of the prefixes. It must not depend
// on the request's path, which would let anyone past the login of "/".
func (b *builder) isBelow(prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(b.Path, p) })
}

func (b *builder) addBasicAuth() {
	if !b.has("auth-type") {
		if b.has("auth-secret") {
			b.remark("auth-secret", "ignored without auth-type, as by ingress-nginx")
		}
		return
	}
	if b.text("auth-type") != "basic" {
		b.refuse("auth-type", "only basic is supported, not %s", visible.Quote(b.text("auth-type")))
		return
	}
	secret, ok := b.secret("auth-secret")
	if !ok || b.isBelow(b.settings.noAuth) {
		return
	}

	users := secret.Data["auth"]
	switch b.text("auth-secret-type") {
	case "", "auth-file":
		if users == nil {
			b.refuse("auth-secret", "the Secret %s has no key auth", nameOf(secret))
			return
		}
	case "auth-map":
		users = nil
		for _, user := range slices.Sorted(maps.Keys(secret.Data)) {
			users = fmt.Appendf(users, "%s:%s\n", user, secret.Data[user])
		}
	default:
		b.refuse("auth-secret-type", "must be auth-file or auth-map")
	}

	basic := b.section("auth", "basic")
	basic["users_file"] = b.addFile(b.route.files, secret, withoutRepeatedUsers(users))
	if realm := b.text("auth-realm"); realm != "" {
		basic["realm"] = realm
	}
}

// withoutRepeatedUsers blanks the lines of an htpasswd file whose user has an earlier one, which
// nginx uses.
func withoutRepeatedUsers(file []byte) (result []byte) {
	seen := map[string]bool{}
	for line := range bytes.Lines(file) {
		user, _, isEntry := bytes.Cut(line, []byte(":"))
		if isEntry && seen[string(user)] {
			line = []byte("\n")
		}
		seen[string(user)] = true
		result = append(result, line...)
	}
	return result
}

// forwardAuthNames are the annotations that have a global setting with the prefix "global-". The
// global settings apply as a whole, or not at all.
var forwardAuthNames = strings.Fields(`auth-url auth-method auth-signin auth-signin-redirect-param
	auth-response-headers auth-request-redirect`)

func (b *builder) addForwardAuth() {
	prefix := ""
	if !b.has("auth-url") {
		prefix = "global-"
		if b.settings.globalAuth["auth-url"] == "" || !b.bool("enable-global-auth", true) {
			return
		}
	}
	get := func(name string) string {
		if prefix != "" {
			return strings.TrimSpace(b.settings.globalAuth[name])
		}
		return b.text(name)
	}
	if b.isBelow(b.settings.noAuth) {
		return
	}
	if b.route.options["auth"] != nil {
		b.refuse(prefix+"auth-url", "cannot be combined with auth-type")
		return
	}
	if method := get("auth-method"); method != "" && method != "GET" {
		b.refuse(prefix+"auth-method", "only GET is supported, not %s", visible.Quote(method))
	}

	forward := b.section("auth", "forward")
	address := b.authURL(prefix+"auth-url", get("auth-url"))
	forward["url"], forward["relay"] = address, false
	if strings.HasPrefix(strings.ToLower(address), "https:") {
		forward["insecure_skip_verify"] = true
	}
	if names := list(get("auth-response-headers")); names != nil {
		forward["response_headers"] = names
	}
	if login := get("auth-signin"); login != "" {
		if parameter := get("auth-signin-redirect-param"); parameter != "" && parameter != "rd" {
			b.differ(prefix+"auth-signin-redirect-param", "the login URL also gets the parameter rd")
		}
		forward["login_url"] = b.template(prefix+"auth-signin",
			withParameter(login, get("auth-signin-redirect-param")))
	}

	headers := options{
		"X-Sent-From": "nginx-ingress-controller",
		"X-Auth-Request-Redirect": b.template(prefix+"auth-request-redirect",
			cmp.Or(get("auth-request-redirect"), "$request_uri")),
	}
	if get("auth-method") != "" {
		headers["X-Scheme"] = "{scheme}"
	}
	if prefix == "" {
		b.addAuthHeaders(headers)
	}
	forward["headers"] = headers
}

// withParameter adds a parameter with the original URL to a login URL that lacks it. Nodes add rd.
func withParameter(login, parameter string) string {
	_, query, hasQuery := strings.Cut(login, "?")
	values, _ := url.ParseQuery(query)
	if parameter == "" || parameter == "rd" || values.Get(parameter) != "" {
		return login
	}
	separator := "?"
	if hasQuery {
		separator = "&"
	}
	return login + separator + url.QueryEscape(parameter) + "=$scheme://$host$request_uri"
}

func (b *builder) addAuthHeaders(headers options) {
	const name = "auth-proxy-set-headers"
	if !b.has(name) {
		return
	}
	source, ok := b.object(name, "ConfigMap", false).(*corev1.ConfigMap)
	if !ok {
		return
	}
	for _, header := range slices.Sorted(maps.Keys(source.Data)) {
		maps.DeleteFunc(headers, func(own string, _ any) bool { return strings.EqualFold(own, header) })
		headers[header] = b.template(name, source.Data[header])
	}
}

// authURL returns the URL of an authentication service. It must not depend on the request, or a
// client could choose the service that admits it.
func (b *builder) authURL(name, text string) string {
	template := b.template(name, text)
	if rest, ok := strings.CutPrefix(template, "{scheme}://"); ok {
		scheme := "http"
		if len(b.ingress.Spec.TLS) > 0 {
			scheme = "https"
		}
		template = scheme + "://" + rest
		b.differ(name, "$scheme is always %s", scheme)
	}
	if strings.Contains(template, "{host}") && (b.Host == "" || b.Host[0] == '*') {
		b.refuse(name, "$host requires a rule with a host that is not a wildcard")
		return ""
	}
	address := strings.ReplaceAll(template, "{host}", b.Host)
	if strings.Contains(address, "{") {
		b.refuse(name, "the only supported variable of a request is $host")
		return ""
	}

	u, err := url.Parse(address)
	if err != nil {
		b.refuse(name, "invalid URL") // it may contain a password
	} else if err := CheckDestination(u.Hostname(), u.Port()); err != nil {
		b.refuse(name, "%v", err)
	}
	return address
}

func (b *builder) addSatisfy() {
	r := b.route
	if b.text("satisfy") != "any" || r.options["auth"] == nil {
		return
	}
	r.anonymous = subtract(r.allow, r.deny)
	delete(r.options, "ip")
}

func (b *builder) addRateLimit() {
	limit := func(name string) int {
		n, err := strconv.Atoi(cmp.Or(b.own[name], "0"))
		if err != nil {
			b.refuse(name, "%s is not a number", visible.Quote(b.own[name]))
		}
		return min(max(n, 0), model.MaxRateRequests)
	}
	perSecond, perMinute := limit("limit-rps"), limit("limit-rpm")
	if perSecond == 0 && perMinute == 0 {
		return
	}

	name, requests, per := "limit-rps", perSecond, time.Second
	if perMinute > 0 && (perSecond == 0 || perMinute < 60*perSecond) {
		name, requests, per = "limit-rpm", perMinute, time.Minute
	}
	burst := requests
	if perSecond > 0 && perMinute > 0 {
		burst = min(perSecond, perMinute)
		b.differ(name, "limit-rps and limit-rpm form one limit, with the lower rate and the lower burst")
	}
	// nginx admits one request besides the burst.
	burst = min(burst*b.int("limit-burst-multiplier", 5)+1, model.MaxRateRequests)

	b.route.options["rate_limit"] = options{"requests": requests, "per": per, "burst": burst}
	b.route.unlimited = b.networks("limit-allowlist", "limit-whitelist")
	b.differ(name, "each host and path has its own limit, and excess requests get 429")
}

var corsOrigin = regexp.MustCompile(`^(?:[a-z]+://(?:\*\.)?[A-Za-z0-9.-]+(?::\d+)?|null)$`)

func (b *builder) addCORS() {
	if !b.bool("enable-cors", false) {
		return
	}
	origins, credentials := b.origins(), b.bool("cors-allow-credentials", true)
	if origins == nil {
		return
	}

	const (
		methods = "GET, PUT, POST, DELETE, PATCH, OPTIONS"
		headers = "DNT, Keep-Alive, User-Agent, X-Requested-With, If-Modified-Since, Cache-Control, " +
			"Content-Type, Range, Authorization"
		maxAge = 24 * 60 * 60 // no browser caches a preflight for longer
	)
	words := func(text string) []string { return list(strings.ReplaceAll(text, " ", ",")) }
	cors := options{
		"origins": origins,
		// Browsers send these three whatever a preflight allows.
		"methods": unique(words(strings.ToUpper(cmp.Or(b.text("cors-allow-methods"), methods)) +
			" GET HEAD POST")),
		"headers": unique(words(cmp.Or(b.text("cors-allow-headers"), headers))),
		"max_age": time.Duration(min(b.int("cors-max-age", maxAge), maxAge)) * time.Second,
	}
	exposed := unique(words(b.text("cors-expose-headers")))
	if credentials && origins[0] != "*" {
		cors["credentials"] = true
		exposed = slices.DeleteFunc(exposed, isOneOf("*"))
		if slices.Contains(origins, "null") {
			cors["insecure_any_origin"] = true
		}
	}
	if len(exposed) > 0 {
		cors["expose"] = exposed
	}

	r := b.route
	r.options["cors"] = cors
	if r.options["ip"] != nil && r.allow != nil {
		r.early = slices.Concat(complement(r.allow), r.deny)
	} else if r.options["ip"] != nil {
		r.early = r.deny
	}
}

func (b *builder) origins() (origins []string) {
	const name = "cors-allow-origin"
	for _, origin := range list(cmp.Or(b.text(name), "*")) {
		switch {
		case origin == "*":
			return []string{origin}
		case !corsOrigin.MatchString(origin):
			b.remark(name, "the invalid origin %s is ignored, as by ingress-nginx", visible.Quote(origin))
			continue
		case strings.Contains(origin, "*"):
			b.differ(name, "the wildcard %s matches subdomains at any depth", origin)
		}
		origins = append(origins, origin)
	}
	return unique(origins)
}

// unique removes the words that repeat an earlier one, ignoring case.
func unique(words []string) []string {
	seen := map[string]bool{}
	return slices.DeleteFunc(words, func(word string) bool {
		repeated := seen[strings.ToLower(word)]
		seen[strings.ToLower(word)] = true
		return repeated
	})
}
