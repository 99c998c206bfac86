package nginx

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pyserve/pyserve/control/gateway/translate"
)

// Flags are the settings that ingress-nginx takes from its command line.
type Flags struct {
	SSLPassthrough bool
	// Incomplete is set if objects may exist that the lookup does not find. The result then
	// predicts refusals, and must not be served.
	Incomplete bool
}

// Settings are the global settings. The zero value does not enable annotations.
type Settings struct {
	Flags
	// Proxies and ClientIPHeader determine the client's address.
	Proxies        translate.Proxies
	ClientIPHeader string
	RedirectStatus int
	// Blocks has the conditions of requests that get 403 on every host.
	Blocks []options
	// Unread lists the keys that have no effect on PyServe.
	Unread []string

	enabled               bool
	refusals, differences []string // apply to every Ingress
	defaults, globalAuth  map[string]string
	noAuth, noRedirect    []string // path prefixes
	blocked               []netip.Prefix
	https, forwarded      options
	responseHeaders       []string
	crossNamespace        bool
	underscores           bool
}

// defaultNames are the annotations whose default is the global setting of the same name.
var defaultNames = strings.Fields(`ssl-redirect force-ssl-redirect whitelist-source-range
	denylist-source-range proxy-body-size proxy-connect-timeout proxy-read-timeout proxy-send-timeout
	proxy-next-upstream proxy-next-upstream-tries proxy-cookie-domain proxy-cookie-path
	proxy-redirect-from proxy-redirect-to load-balance enable-modsecurity`)

// snippetNames are the settings whose directives may restrict access to any Ingress.
var snippetNames = strings.Fields("http-snippet server-snippet location-snippet global-auth-snippet")

// settingsReader holds the state of one ReadSettings call.
type settingsReader struct {
	*Settings
	values *Annotations
	unread map[string]string
}

// ReadSettings reads ingress-nginx's ConfigMap. If it is nil, the defaults apply.
func ReadSettings(source *corev1.ConfigMap, flags Flags) *Settings {
	source = cmp.Or(source, &corev1.ConfigMap{})
	r := &settingsReader{
		Settings: &Settings{Flags: flags, enabled: true},
		values:   &Annotations{own: maps.Clone(source.Data)}, unread: maps.Clone(source.Data),
	}
	for _, name := range ignoredNames(source) {
		delete(r.values.own, name)
	}

	r.defaults, r.globalAuth = map[string]string{}, map[string]string{}
	for _, name := range defaultNames {
		if r.has(name) {
			r.defaults[name] = r.values.own[name]
		}
	}
	for _, name := range forwardAuthNames {
		if r.has("global-" + name) {
			r.globalAuth[name] = r.values.own["global-"+name]
		}
	}
	for _, name := range snippetNames {
		if r.has(name) {
			r.refuse(name, "nginx directives are not supported")
		}
	}

	for _, name := range []string{"custom-http-errors", "limit-rate"} {
		if r.values.has(name) && r.values.text(name) != "0" {
			r.differences = append(r.differences, "global setting "+name+": not applied")
		}
	}

	r.readAccess()
	r.readHTTPS()
	r.readClientAddress()
	r.Unread = slices.Sorted(maps.Keys(r.unread))
	return r.Settings
}

// Enabled reports whether annotations are translated.
func (s *Settings) Enabled() bool { return s.enabled }

// WithoutDefaults returns the settings for routes that belong to no Ingress.
func (s Settings) WithoutDefaults() *Settings {
	s.defaults, s.globalAuth, s.refusals = nil, nil, nil
	return &s
}

// read returns the values, after noting that a key has an effect.
func (r *settingsReader) read(name string) *Annotations {
	if _, ok := r.values.own[name]; ok {
		delete(r.unread, name)
	}
	return r.values
}

func (r *settingsReader) has(name string) bool     { return r.read(name).has(name) }
func (r *settingsReader) text(name string) string  { return r.read(name).text(name) }
func (r *settingsReader) enables(name string) bool { return r.read(name).bool(name, false) }

func (r *settingsReader) refuse(name string, cause any) {
	r.refusals = append(r.refusals, fmt.Sprintf("global setting %s: %v; to serve without it, list it "+
		"in the ConfigMap's annotation %s", name, cause, IgnoreAnnotation))
}

// paths returns a list of path prefixes. An empty value removes the default.
func (r *settingsReader) paths(name string) []string {
	if _, ok := r.values.own[name]; !ok {
		return []string{ChallengePath}
	}
	return list(r.text(name))
}

// ChallengePath is the prefix of ACME's HTTP-01 challenges (RFC 8555 section 8.3).
const ChallengePath = "/.well-known/acme-challenge"

func (r *settingsReader) networks(name, fallback string) []netip.Prefix {
	text := cmp.Or(r.text(name), fallback)
	networks, err := parseNetworks(text)
	if err != nil && text != "" {
		r.refuse(name, err)
	}
	return networks
}

func (r *settingsReader) readAccess() {
	r.noAuth = r.paths("no-auth-locations")
	r.crossNamespace = r.enables("allow-cross-namespace-resources")
	r.underscores = r.enables("enable-underscores-in-headers")
	r.responseHeaders = list(r.text("global-allowed-response-headers"))
	r.blocked = r.networks("block-cidrs", "")
	r.addBlocks("block-user-agents", "user-agent")
	r.addBlocks("block-referers", "referer")
}

// addBlocks reads the entries of an nginx map: whole values, or regexes after "~" or "~*".
func (r *settingsReader) addBlocks(name, header string) {
	var regexes []string
	for _, entry := range list(r.text(name)) {
		entry = strings.Trim(entry, `"'`)
		regex := "(?i)^" + regexp.QuoteMeta(entry) + "$"
		if rest, ok := strings.CutPrefix(entry, "~*"); ok {
			regex = "(?i)" + rest
		} else if rest, ok := strings.CutPrefix(entry, "~"); ok {
			regex = rest
		}

		if _, err := regexp.Compile("(?:" + regex + ")"); err != nil || regex == "" ||
			len(regex) > MaxRegexBytes {
			r.refuse(name, fmt.Sprintf("%.100q is not a short regex in RE2 syntax", entry))
		} else {
			regexes = append(regexes, regex)
		}
	}
	for _, regex := range JoinRegexes(regexes) {
		r.Blocks = append(r.Blocks, options{"headers": options{header: options{"regex": regex}}})
	}
}

func (r *settingsReader) readHTTPS() {
	r.noRedirect = r.paths("no-tls-redirect-locations")
	r.RedirectStatus = r.read("http-redirect-code").int("http-redirect-code", 0)
	if !slices.Contains([]int{301, 302, 307}, r.RedirectStatus) {
		r.RedirectStatus = http.StatusPermanentRedirect
	}

	const year, maxAge = 365 * 24 * 60 * 60, 2 * 365 * 24 * time.Hour
	age := time.Duration(r.read("hsts-max-age").int("hsts-max-age", year)) * time.Second
	subdomains := r.read("hsts-include-subdomains").bool("hsts-include-subdomains", true)
	preload := r.enables("hsts-preload")
	r.https = options{}
	if r.read("hsts").bool("hsts", true) && age > 0 {
		r.https = options{"hsts": min(age, maxAge), "include_subdomains": subdomains}
		if preload {
			r.https["preload"] = true
		}
	}
}

func (r *settingsReader) readClientAddress() {
	forwarded, realIP := r.enables("use-forwarded-headers"), r.enables("enable-real-ip")
	protocol := r.enables("use-proxy-protocol")
	trusted := r.networks("proxy-real-ip-cidr", "0.0.0.0/0")
	header := cmp.Or(r.text("forwarded-for-header"), "X-Forwarded-For")

	r.forwarded = options{
		"X-Forwarded-Port": "{port}", "X-Forwarded-Scheme": "{scheme}", "X-Scheme": "{scheme}",
		"X-Original-Forwarded-For":  "{header:" + header + "}",
		"X-Original-Forwarded-Host": "{header:X-Forwarded-Host}",
	}
	if full := r.enables("compute-full-forwarded-for"); !full || !forwarded {
		r.forwarded["X-Forwarded-For"] = "{client_ip}"
	}
	if realIP && !forwarded { // only the address is trusted
		r.forwarded["X-Forwarded-Host"] = "{header:Host}"
	}
	if r.enables("proxy-add-original-uri-header") {
		r.forwarded["X-Original-URI"] = "{path}?{query}"
	}

	if !forwarded && !realIP && !protocol {
		return
	}
	r.Proxies = translate.Proxies{Trusted: networkTexts(trusted), Protocol: protocol}
	r.ClientIPHeader = header
	if protocol && !forwarded {
		r.ClientIPHeader = "off"
	}
	if err := translate.CheckClientAddress(r.Proxies, r.ClientIPHeader); err != nil {
		r.refuse("proxy-real-ip-cidr or forwarded-for-header", err)
		r.Proxies, r.ClientIPHeader = translate.Proxies{}, ""
	}
}
