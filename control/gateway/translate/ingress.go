package translate

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

// Options is a section of a config. Nested sections must be Options too, and lists of them []any.
type Options = mapping

// IngressRoute holds rules of one Ingress for one host. A wildcard matches exactly one label. Its
// PyServe routes are named NAMESPACE/ingress:NAME/RULE.
type IngressRoute struct {
	*gatewayv1.HTTPRoute // without rules
	Rules                []IngressRule
	// Yields is set if the rules get only the paths that no other route of the host has.
	Yields bool
	// Passthrough is the entry of backends that gets the host's TLS connections, or nil.
	Passthrough Options
}

// IngressRule is a path and what happens to its requests.
type IngressRule struct {
	Name  string
	Match gatewayv1.PathMatchType
	Path  string // a regex is not anchored
	// Rank orders the regexes of a host, from 1. They follow the regexes of HTTPRoutes.
	Rank int
	// Fallback is set for a default backend, which gets only requests that match no other route.
	Fallback bool
	// Actions are tried in order. None is used where an older route has the match of the last.
	Actions []IngressAction
}

// IngressAction holds the keys of one PyServe route.
type IngressAction struct {
	Conditions, Options Options
	Files               map[string][]byte
	Sources             Sources
	// Service, if set, is resolved like a backendRef, and replaces Options.
	Service *gatewayv1.BackendObjectReference
}

// Unavailable returns the options of a route that responds with an error in place of a protected
// one. With ip, nodes reject ambiguous paths such as //admin, which could reach the backend through
// another route.
func Unavailable(status int) Options {
	return Options{
		"respond": mapping{"status": status}, "ip": mapping{"allow": []string{"0.0.0.0/0", "::/0"}},
	}
}

// IngressGateway holds the settings of a Gateway that behaves like ingress-nginx.
type IngressGateway struct {
	// Certificate is served for all other hosts, unless the Gateway has a valid one for them.
	Certificate    *corev1.Secret
	ClientIPHeader string
	// ClientAuth is ordered: the first entry whose hosts match applies.
	ClientAuth []IngressClientAuth
}

// IngressClientAuth is an entry of ssl.client_auth.
type IngressClientAuth struct {
	Hosts []string
	Key   string // equal for equal entries, apart from their hosts; "" for no client certificates
	Bytes int    // of the files

	options mapping
	files   map[string][]byte
}

// NewIngressClientAuth validates the keys of an entry of ssl.client_auth.
func NewIngressClientAuth(options Options, files map[string][]byte, sources Sources,
) (IngressClientAuth, error) {
	entry := IngressClientAuth{Key: pairs(options), Bytes: totalSize(files), options: options, files: files}
	text := "ssl: {client_auth: [" + flow(options) + "]}"
	return entry, sources.describeError(check(text, "ssl.client_auth[0]", files))
}

// CheckClientAddress validates the settings that determine a client's address.
func CheckClientAddress(p Proxies, header string) error {
	return check("server:\n"+p.serverKeys()+"  client_ip_header: "+flow(header)+"\n", "server", nil)
}

// CheckIngressActions validates actions without a Service. regex is the rule's, or "".
func CheckIngressActions(regex string, actions []IngressAction) error {
	path := ""
	if regex != "" {
		path = pairs(mapping{"path": regex, "match": "regex"})
	}
	for _, a := range actions {
		if err := checkRoute(path+pairs(a.Conditions)+pairs(a.Options), a.Files); err != nil {
			return a.Sources.describeError(err)
		}
	}
	return nil
}

// FileName returns a name for a file that is unique to its content.
func FileName(content []byte) string { return fileName(content) }

// CheckHost returns an error unless a route can have the host, which may be a wildcard.
func CheckHost(host string) error {
	if p := checkHostname(host); p != nil {
		return errors.New(p.message)
	}
	return nil
}

// IsOwnPort reports whether nodes or the controller use a port for management.
func IsOwnPort(port int) bool {
	const controllerPort, controllerAdminPort = 7400, 7401
	return slices.Contains([]int{AdminPort, GossipPort, mainPort, controllerPort,
		controllerAdminPort}, port)
}

func (c *compiler) addIngressRules() {
	for i := range c.ingress.Rules {
		c.addIngressRule(&c.ingress.Rules[i])
	}
	if backend := c.ingress.Passthrough; backend != nil {
		c.stream = pairs(mapping{"backends": []any{backend}, "health_check": mapping{"type": "none"}})
		c.services = appendServices(c.services, backend)
	}
}

// addIngressRule adds the match of a rule's last action, with the others as its variants. If any
// action is invalid, the rule responds with an error.
func (c *compiler) addIngressRule(rule *IngressRule) {
	b := c.newRule(0, nil)
	b.label = "rule " + rule.Name
	firstService := len(c.services)

	var matches []*match
	var warnings []string
	var err error
	for _, a := range rule.Actions {
		m := c.newIngressMatch(rule, a.Conditions)
		if b.options = a.Options; a.Service != nil {
			b.options = mapping{}
			ref := gatewayv1.BackendRef{BackendObjectReference: *a.Service}
			err = cmp.Or(err, b.addBackends([]gatewayv1.HTTPBackendRef{{BackendRef: ref}}))
		}
		maps.Copy(b.files, a.Files)
		c.restrictsAccess = c.restrictsAccess || a.Options["auth"] != nil || a.Options["ip"] != nil
		c.services = appendServices(c.services, a.Options)

		m.action = &action{
			keys: actionKeys(b.options), regexSize: regexSizes(b.options), fileBytes: totalSize(b.files),
		}
		problems := parseRoute(m.keys(false)+m.action.keys.Value(), b.files)
		err = cmp.Or(err, firstError(problems, routePath))
		warnings = append(warnings, ruleWarnings(problems, a.Sources)...)
		matches = append(matches, m)
	}

	last := len(matches) - 1
	m := matches[last]
	if err == nil {
		m.variants = matches[:last]
		b.addWarnings(warnings)
	} else {
		m.action = &action{keys: actionKeys(Unavailable(http.StatusInternalServerError))}
		c.services = c.services[:firstService]
	}
	m.rule = b.describe(&gatewayv1.HTTPRouteRule{}, c.services[firstService:])
	for _, variant := range m.variants {
		variant.name += "/if"
		variant.specificity, variant.rule, variant.isVariant = m.specificity, m.rule, true
	}

	if err == nil || checkRoute(m.keys(false)+m.action.keys.Value(), nil) == nil {
		c.matches = append(c.matches, m)
	}
	b.finish(err)
}

func (c *compiler) newIngressMatch(rule *IngressRule, own mapping) *match {
	m := &match{
		name:      c.object.GetNamespace() + "/ingress:" + c.object.GetName() + "/" + rule.Name,
		pathMatch: pathMatch{kind: rule.Match, path: rule.Path, fallback: rule.Fallback},
		rank:      rule.Rank,
	}
	m.setPathKeys()

	conditions, headers := mapping{}, mapping{}
	if host := c.ingress.host(); strings.HasPrefix(host, "*") {
		headers["host"] = mapping{"regex": HostRegex(host)}
		m.specificity = specificityRadix
	}
	maps.Copy(conditions, own)
	if more, ok := own["headers"].(mapping); ok {
		maps.Copy(headers, more)
	}
	setIfAny(conditions, "headers", headers)
	if rule.Fallback {
		conditions["priority"] = -1
	}

	m.conditions = pairs(conditions)
	m.regexSize += regexSizes(conditions) + regexSizes(mapping{"regex": own["path_regex"]})
	return m
}

// HostRegex returns a regex for the host of an Ingress rule.
func HostRegex(host string) string {
	return "^(?:" + strings.NewReplacer(".", `\.`, "*", "[^.]+").Replace(host) + ")$"
}

// appendServices appends the Service ports in a section of a config.
func appendServices(services []string, value any) []string {
	switch v := value.(type) {
	case mapping:
		if service, ok := v["kubernetes"].(string); ok {
			port, _ := v["port"].(string)
			return append(services, service+":"+port)
		}
		return appendServices(appendServices(services, v["backends"]), v["split"])
	case []any:
		for _, item := range v {
			services = appendServices(services, item)
		}
	}
	return services
}

// addVariants adds the variants of a match on the sites where it will be added itself.
func (t *table) addVariants(m *match, sites []site) {
	sites = slices.DeleteFunc(slices.Clone(sites), func(s site) bool {
		return slices.ContainsFunc(t.slots[slot{address{s.listener.port, s.host}, m.pathMatch}],
			m.isHiddenBy)
	})
	for _, variant := range m.variants {
		t.addMatch(variant, sites)
	}
}

// closedHosts has the hosts on which a namespace's Ingresses are not served, because they would get the
// requests of a protected one that exceeds a limit. The value is the route of that Ingress.
type closedHosts map[[2]string]*binding

// add closes the hosts of such routes, and less specific ones. It reports whether any was still open.
func (c closedHosts) add(bindings []*binding) (changed bool) {
	for _, b := range bindings {
		if b.ingress == nil || b.overLimit == nil || !b.rules.restrictsAccess {
			continue
		}
		for pattern := range covering(b.ingress.host()) {
			if key := [2]string{b.GetNamespace(), pattern}; c[key] == nil {
				c[key], changed = b, true
			}
		}
	}
	return changed
}

func (c closedHosts) check(b *binding) *problem {
	if len(c) == 0 || b.ingress == nil {
		return nil
	}
	cause := c[[2]string{b.GetNamespace(), b.ingress.host()}]
	if cause == nil || cause == b {
		return nil
	}
	return problemf(reasonLimitExceeded, "not served, because it would get the requests of the "+
		"Ingress %s, "+
		"which restricts access and exceeds a limit", cause.GetName())
}

func (r *IngressRoute) host() string {
	if len(r.Spec.Hostnames) == 0 {
		return ""
	}
	return string(r.Spec.Hostnames[0])
}

// addPassthrough adds the TCP routes that take a host's connections from the HTTPS listeners.
func (t *table) addPassthrough(b *binding) {
	for _, s := range b.sites {
		p := s.listener.port
		if !p.secure {
			continue
		}
		if _, ok := t.claim(slot{address: address{p, s.host}}, &match{}); ok {
			t.addTCPRoute(b.GetNamespace()+"."+b.GetName()+"."+flow(p.number), p, []string{s.host},
				b.rules.stream)
		}
	}
}

// addIngressSettings applies the settings to the Gateway, once it has all other certificates.
func (g *gateway) addIngressSettings(s *snapshot, settings *IngressGateway) {
	g.ingress = settings
	pair := memoize(s, settings.Certificate, func() *keyPair {
		return newKeyPair(objectKey{kindSecret, settings.Certificate.Namespace, settings.Certificate.Name},
			settings.Certificate)
	})
	for _, l := range g.own.listeners {
		isDefault := func(c certificate) bool { return slices.Contains(c.hosts, l.hostname) }
		if l.port != nil && l.servesIngressCertificates() && pair.err == nil &&
			!slices.ContainsFunc(l.certificates, isDefault) {
			l.certificates = append(l.certificates, certificate{pair, []string{l.hostname}})
		}
	}
}

// serverKeys returns the lines of the config's server section. g may be nil.
func (g *IngressGateway) serverKeys() string {
	if g == nil {
		return ""
	}
	keys := "  local_backends: false\n"
	if g.ClientIPHeader != "" {
		keys += "  client_ip_header: " + flow(g.ClientIPHeader) + "\n"
	}
	return keys
}

// servesOnlyIngress reports whether a port is a single listener for the hosts of Ingresses.
func (g *gateway) servesOnlyIngress(p *port) bool {
	return g.ingress != nil && len(p.listeners) == 1 && p.listeners[0].servesIngressCertificates()
}

// ingressClientAuth returns the port's entries of ssl.client_auth, and adds their files.
func (g *gateway) ingressClientAuth(t *table, p *port) (entries []mapping) {
	if g.ingress == nil || len(g.ingress.ClientAuth) == 0 || !p.secure {
		return nil
	}
	hasRoutes, protected := map[string]bool{}, map[string]bool{}
	for s, matches := range t.slots {
		hasRoutes[s.host] = hasRoutes[s.host] || s.port == p && len(matches) > 0
	}
	for _, rule := range g.ingress.ClientAuth {
		for _, host := range rule.Hosts {
			protected[host] = rule.Key != ""
		}
	}
	// A host whose catch-all exceeds a limit must keep the rule of the wildcard that gets its requests.
	isOmitted := func(host string) bool {
		_, parent, _ := strings.Cut(host, ".")
		return !hasRoutes[host] || protected["*."+parent] &&
			len(t.slots[slot{address{p, host}, catchAll}]) == 0 &&
			host[0] != '*'
	}

	for _, rule := range g.ingress.ClientAuth {
		maps.Copy(t.files, rule.files)
		for hosts := range slices.Chunk(slices.DeleteFunc(slices.Clone(rule.Hosts), isOmitted),
			maxHostsPerRoute) {
			entry := mapping{"mode": "off", "listeners": []string{p.listenerName()}, "hosts": hosts}
			maps.Copy(entry, rule.options)
			entries = append(entries, entry)
		}
	}
	return entries
}

// IngressCertificatesOption is the TLS option, with the value "true", of listeners that serve
// [IngressCertificate]s.
const IngressCertificatesOption = "pyserve.io/ingress-certificates"

// IngressCertificate adds a TLS Secret to the HTTPS listeners of a Gateway that have the option
// [IngressCertificatesOption]. It is served for Hosts, or for the listener's hostname if there are none.
type IngressCertificate struct {
	Ingress, Gateway types.NamespacedName
	Secret           string // in the namespace of the Ingress
	Hosts            []string
}
