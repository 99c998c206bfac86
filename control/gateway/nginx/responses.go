package nginx

import (
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// This file translates the annotations that redirect, or edit a response.

func (b *builder) addHTTPS() {
	r, s := b.route, b.settings
	r.https = s.https
	if b.isBelow(s.noRedirect) {
		return
	}
	if b.bool("ssl-redirect", true) {
		r.redirectIfTLS = s.RedirectStatus
	}
	if b.bool("force-ssl-redirect", false) {
		r.redirect = s.RedirectStatus
	}
}

func (b *builder) addRedirect() {
	name, status, highest := "temporal-redirect", http.StatusFound, http.StatusTemporaryRedirect
	if b.text(name) == "" {
		name, status, highest = "permanent-redirect", http.StatusMovedPermanently,
			http.StatusPermanentRedirect
	}
	if b.CatchAll {
		return
	}
	if target := b.text("rewrite-target"); b.text(name) == "" && isURL(target) { // nginx then redirects
		b.setRedirect("rewrite-target", b.template("rewrite-target", target), http.StatusFound)
		return
	}
	if b.text(name) == "" {
		return
	}
	if code := b.int(name+"-code", 0); code >= http.StatusMultipleChoices && code <= highest {
		status = code
	}
	b.setRedirect(name, withoutQuery(b.template(name, b.text(name))), status)
}

func isURL(text string) bool {
	scheme, _, ok := strings.Cut(text, "://")
	return ok && isOneOf("http", "https", "$scheme")(scheme)
}

func (b *builder) setRedirect(name, to string, status int) {
	if rest, ok := strings.CutPrefix(to, "{scheme}://"); ok {
		to = "https://" + rest
		b.differ(name, "$scheme is always https")
	}
	b.route.options["redirect"] = options{"to": to, "status": status}
}

// withoutQuery keeps nodes from appending the request's query to a redirect's target.
func withoutQuery(target string) string {
	if strings.ContainsAny(target, "?#") {
		return target
	}
	return target + "?"
}

func (b *builder) addResponseEdits() {
	replace := func(header, name, before, from, after, to string) {
		if strings.HasPrefix(from, "~") || strings.Contains(from, "$") {
			b.refuse(name, "a regex or variable is not supported")
		}
		quote := regexp.QuoteMeta
		if name == "proxy-cookie-domain" {
			quote = func(domain string) string { return "(?i:" + regexp.QuoteMeta(domain) + ")" }
		}
		edits := b.section("response_headers", "replace")
		if edits[header] != nil {
			b.refuse(name, "cannot be combined with proxy-cookie-domain")
		}
		// The numbers of the groups would be ambiguous in a regex path.
		edits[header] = options{
			"regex": "(?P<before>" + before + ")" + quote(from) + "(?P<after>" + after + ")",
			"to":    "{before}" + b.template(name, to) + "{after}",
		}
	}
	if from, to, ok := b.pair("proxy-cookie-domain"); ok {
		replace("Set-Cookie", "proxy-cookie-domain", `(?i:;\s*domain=)\.?`, strings.TrimPrefix(from, "."),
			";|$", strings.TrimPrefix(to, "."))
	}
	if from, to, ok := b.pair("proxy-cookie-path"); ok {
		replace("Set-Cookie", "proxy-cookie-path", `(?i:;\s*path=)`, from, "", to)
	}
	from, to := b.text("proxy-redirect-from"), b.text("proxy-redirect-to")
	if !isOneOf("", "off", "default")(from) && !isOneOf("", "off")(to) {
		replace("Location", "proxy-redirect-from", "^", from, "", to)
		replace("Refresh", "proxy-redirect-from", "(?i:url=)", from, "", to)
	}
	b.addCustomHeaders()
}

// pair returns the two words of an annotation, unless it is off.
func (b *builder) pair(name string) (from, to string, ok bool) {
	words := strings.Fields(b.text(name))
	if len(words) == 2 && !strings.ContainsAny(b.text(name), `"';`) {
		return words[0], words[1], true
	}
	if len(words) > 0 && b.text(name) != "off" {
		b.refuse(name, "must be two words, or off")
	}
	return "", "", false
}

func (b *builder) addCustomHeaders() {
	const name = "custom-headers"
	if !b.has(name) {
		return
	}
	// Any namespace is allowed, because the administrator decides which keys can be read.
	source, ok := b.object(name, "ConfigMap", true).(*corev1.ConfigMap)
	if !ok {
		return
	}

	var denied []string
	for _, header := range slices.Sorted(maps.Keys(source.Data)) {
		if slices.Contains(b.settings.responseHeaders, header) {
			b.section("response_headers", "set")[header] = options{"literal": source.Data[header]}
		} else {
			denied = append(denied, header)
		}
	}
	if denied == nil {
		return
	}

	headers := strings.Join(denied, ", ")
	if source.Namespace != b.ingress.Namespace && !b.settings.crossNamespace {
		headers = "a key" // Events must not list the keys of any namespace's ConfigMaps
	}
	b.refuse(name, "the global setting global-allowed-response-headers lacks %s of the ConfigMap %s",
		headers, nameOf(source))
}
