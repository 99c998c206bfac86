package nginx

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// This file reads the annotations that concern a host or another Ingress, and not a path.

func (a *Annotations) readAliases() {
	const name, maxAliases = "server-alias", 200
	aliases := unique(list(strings.ToLower(a.text(name))))
	if len(aliases) > maxAliases {
		a.refuse(name, "more than %d names", maxAliases)
		return
	}
	for _, alias := range aliases {
		domain, wildcard := strings.CutPrefix(alias, "*.")
		if validation.IsDNS1123Subdomain(domain) != nil || translate.CheckHost(alias) != nil {
			a.refuse(name, "%s is not a host name", visible.Quote(alias))
			continue
		}
		if wildcard {
			a.differ(name, "the wildcard %s matches only one label", alias)
		}
		a.Aliases = append(a.Aliases, alias)
	}
}

func (a *Annotations) readAppRoot() {
	const name = "app-root"
	root := a.text(name)
	if root == "" {
		return
	}
	if root[0] != '/' {
		a.remark(name, "ignored, as by ingress-nginx, because it is not a path")
		return
	}

	b := &builder{Annotations: a}
	a.AppRoot = withoutQuery(b.template(name, root))
	action := translate.IngressAction{Options: options{"redirect": options{"to": a.AppRoot}}}
	if err := translate.CheckIngressActions("", []translate.IngressAction{action}); err != nil {
		a.refuse(name, "%v", err)
	}
}

func (a *Annotations) readWWWRedirect() { a.WWWRedirect = a.bool("from-to-www-redirect", false) }

func (a *Annotations) readPassthrough() {
	const name = "ssl-passthrough"
	if !a.bool(name, false) {
		return
	}
	if a.Passthrough = a.settings.SSLPassthrough; !a.Passthrough {
		a.differ(name, "nodes terminate TLS, as ingress-nginx does without --enable-ssl-passthrough; "+
			"if it has that flag, set the chart value ingress.sslPassthrough")
	}
}

func (a *Annotations) remarkServiceUpstream() {
	if a.bool("service-upstream", false) {
		a.remark("service-upstream", "requests go to the Service's endpoints, which matters only "+
			"with a service mesh")
	}
}

// subjectHeader carries the subject of a verified client certificate.
const subjectHeader = "ssl-client-subject-dn"

// ClientAuth is a host's rule for client certificates.
type ClientAuth struct {
	translate.IngressClientAuth
	subject string // a regex that the subject must match, or ""
}

var clientAuthModes = map[string]string{
	"off": "off", "optional": "request", "optional_no_ca": "unverified",
}

func (a *Annotations) readClientAuth() {
	const name = "auth-tls-secret"
	if !a.has(name) {
		return
	}
	rules := a.ingress.Spec.Rules
	if slices.ContainsFunc(rules, func(r networkingv1.IngressRule) bool { return r.Host == "" }) {
		a.refuse(name, "requires a host in every rule, or all other hosts would need a certificate too")
	}
	if a.has("auth-tls-error-page") {
		a.differ("auth-tls-error-page", "without a valid certificate, the handshake fails instead")
	}
	secret, ok := a.secret(name)
	if !ok {
		return
	}
	if len(secret.Data["ca.crt"]) == 0 {
		a.refuse(name, "the Secret %s has no key ca.crt", nameOf(secret))
		return
	}

	mode := cmp.Or(clientAuthModes[a.text("auth-tls-verify-client")], "require")
	entry := options{
		"mode": mode, "subject_header": subjectHeader, "issuer_header": "ssl-client-issuer-dn",
		"verify_header": "ssl-client-verify",
	}
	files := map[string][]byte{}
	if mode != "off" {
		entry["ca_file"] = a.addFile(files, secret, secret.Data["ca.crt"])
	}
	if mode == "unverified" {
		a.differ("auth-tls-verify-client",
			"with optional_no_ca, ssl-client-verify is never SUCCESS, and there is no subject")
	}
	if mode == "require" || mode == "request" {
		entry["verify_depth"] = max(1, a.int("auth-tls-verify-depth", 1))
		if crl := secret.Data["ca.crl"]; len(crl) > 0 {
			entry["crl_file"] = a.addFile(files, secret, crl)
		}
	}
	if a.bool("auth-tls-pass-certificate-to-upstream", false) {
		entry["certificate_header"] = "ssl-client-cert"
	}

	a.ClientAuth = &ClientAuth{subject: a.text("auth-tls-match-cn")}
	var err error
	a.ClientAuth.IngressClientAuth, err = translate.NewIngressClientAuth(entry, files, a.sources)
	if err != nil {
		a.refuse(name, "%v", err)
	}
	if _, err := regexp.Compile(a.ClientAuth.subject); err != nil ||
		len(a.ClientAuth.subject) > MaxRegexBytes {
		a.refuse("auth-tls-match-cn", "not a regex in RE2 syntax of at most %d bytes", MaxRegexBytes)
	}
}

// Canary selects the requests that go to the Service of a canary Ingress.
type Canary struct {
	conditions    []canaryCondition // in order of precedence
	weight, total int
}

type canaryCondition struct {
	header, regex string
	toCanary      bool
}

func (a *Annotations) readCanary() {
	if !a.bool("canary", false) {
		return
	}
	c := &Canary{weight: a.int("canary-weight", 0), total: max(100, a.int("canary-weight-total", 100))}
	a.Canary = c

	header := a.text("canary-by-header")
	exact, pattern := a.text("canary-by-header-value"), a.text("canary-by-header-pattern")
	switch {
	case header == "":
	case !syntax.IsToken(header):
		a.refuse("canary-by-header", "%s is not a header name", visible.Quote(header))
	case exact != "":
		c.conditions = []canaryCondition{{header, "^" + regexp.QuoteMeta(exact) + "$", true}}
	case pattern != "":
		c.conditions = []canaryCondition{{header, pattern, true}}
		if _, err := regexp.Compile(pattern); err != nil {
			a.refuse("canary-by-header-pattern", "%v", err)
		}
	default:
		c.conditions = []canaryCondition{{header, "^always$", true}, {header, "^never$", false}}
	}
	// nginx's variable for a header has underscores for hyphens, so both spellings name the latter.
	for i := range c.conditions {
		c.conditions[i].header = strings.ReplaceAll(header, "_", "-")
	}

	if cookie := a.text("canary-by-cookie"); cookie != "" {
		start := `(?:^|;\s*)(?i:` + regexp.QuoteMeta(cookie) + `)=`
		c.conditions = append(c.conditions, canaryCondition{"Cookie", start + "always(?:;|$)", true},
			canaryCondition{"Cookie", start + "never(?:;|$)", false})
	}
}

// actions divides the requests of main between two backends. The canary is skipped while it has no
// endpoints.
func (c *Canary) actions(main translate.IngressAction, primary, canary options,
) (all []translate.IngressAction) {
	using := func(key string, entries ...any) translate.IngressAction {
		action := main
		action.Options = with(main.Options, key, entries)
		return action
	}
	toPrimary := using("backends", primary)
	toCanary := using("backends", canary, with(primary, "backup", true))

	for _, condition := range c.conditions {
		action := toPrimary
		if condition.toCanary {
			action = toCanary
		}
		all = append(all, withHeader(action, condition.header, condition.regex))
	}

	switch {
	case c.weight == 0:
		return append(all, toPrimary)
	case c.weight >= c.total:
		return append(all, toCanary)
	}
	return slices.Concat(all, []translate.IngressAction{using("split",
		options{"weight": c.total - c.weight, "backends": []any{primary}, "failover": false},
		options{"weight": c.weight, "backends": []any{canary}})})
}
