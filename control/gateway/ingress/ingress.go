// Package ingress converts Ingress objects to the routes and certificates of package translate. It performs no I/O.
//
// An IngressClass with the controller [translate.ControllerName] names, in its parameters, the Gateway that serves its
// Ingresses. Each Ingress is converted on its own, and the conversions of each host then form a server.
package ingress

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/control/gateway/nginx"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

// A Converter converts snapshots, and caches work between them by pointer, as a
// [translate.Translator] does. The zero value is ready to use. It is not safe for concurrent use.
type Converter struct {
	Config Config // must not change after the first call

	conversions map[conversionID]*conversion
	servers     map[serverKey]*server
	bases       map[types.NamespacedName]*networkingv1.Ingress
	global      globalSettings
	// certificate is the default certificate: source if that is valid, and otherwise fallback.
	certificate, source, fallback *corev1.Secret
}

type conversionID struct {
	ingress *networkingv1.Ingress
	refusal string
}

// baseUID marks the stand-in Ingress that owns the routes for unknown hosts.
const baseUID = "base"

// pass holds the state of one Convert call.
type pass struct {
	*Converter
	objects  *translate.Objects
	lookup   nginx.Lookup
	gateways map[types.NamespacedName]*gatewayv1.Gateway
	reports  []Report
	previous map[conversionID]*conversion
	inputs   map[serverKey]*serverInput
	keys     []serverKey // of inputs, in order of their creation
}

// Convert sets the Ingress fields of objects, whose Gateways it reads, and completes its Proxies.
// It returns the reports from the oldest Ingress to the newest.
func (c *Converter) Convert(objects *translate.Objects, classes []*networkingv1.IngressClass,
	ingresses []*networkingv1.Ingress, lookup nginx.Lookup) []Report {
	p := &pass{
		Converter: c, objects: objects, lookup: lookup, gateways: byName(objects.Gateways),
		reports: c.Config.selectIngresses(classes, ingresses), previous: c.conversions,
		inputs: make(map[serverKey]*serverInput, len(c.servers)),
		keys:   make([]serverKey, 0, len(c.servers)),
	}
	c.conversions = make(map[conversionID]*conversion, len(p.reports))
	objects.IngressRoutes, objects.IngressCertificates, objects.IngressGateways = nil, nil, nil
	c.global.owner = p.gateways[c.Config.Gateway]
	c.global.update(&c.Config, p.reports, lookup)

	p.convertAll()
	if c.Config.Compatibility == Nginx {
		p.addGateways(classes)
	} else {
		p.claimCertificates()
	}
	p.addAliases()
	p.buildServers()
	p.collect()
	return p.reports
}

func (p *pass) convert(in *networkingv1.Ingress, gateway types.NamespacedName, refusal string) *conversion {
	id, key := conversionID{in, refusal}, conversionKey{gateway, p.global.settings, refusal}
	converted := p.previous[id]
	if converted == nil || !converted.isCurrent(key, p.lookup) {
		converted = convert(in, key, &p.Config, p.lookup)
	}
	p.conversions[id] = converted
	return converted
}

// convertAll converts each Ingress, and adds it to the inputs of its hosts.
func (p *pass) convertAll() {
	budgets := map[types.NamespacedName]*clientAuthBudget{}
	for i := range p.reports {
		r := &p.reports[i]
		if r.Gateway.Name == "" {
			continue
		}
		c := p.convert(r.Ingress, r.Gateway, p.global.refusal(r))
		if c.annotations.ClientAuth != nil && !c.refused {
			budgets[r.Gateway] = cmp.Or(budgets[r.Gateway], &clientAuthBudget{keys: map[entryKey]bool{}})
			if refusal := budgets[r.Gateway].add(p.gateways[r.Gateway], c); refusal != "" {
				c = p.convert(r.Ingress, r.Gateway, refusal)
			}
		}
		r.converted, r.warnings = c, slices.Clip(c.warnings)
		p.global.warn(r)

		for _, host := range c.hosts {
			p.join(c, host)
		}
		if c.catchAll != nil && !slices.Contains(c.hosts, "") {
			p.join(c, "")
		}
	}
	if p.Config.Compatibility == Nginx {
		p.dropCanaryHosts()
	}
}

// dropCanaryHosts removes the hosts that only canaries name, for which ingress-nginx has no server.
func (p *pass) dropCanaryHosts() {
	isMain := func(c *conversion) bool { return c.annotations.Canary == nil }
	p.keys = slices.DeleteFunc(p.keys, func(key serverKey) bool {
		if key.host == "" || slices.ContainsFunc(p.inputs[key].members, isMain) {
			return false
		}
		delete(p.inputs, key)
		return true
	})

	for i := range p.reports {
		r := &p.reports[i]
		if r.converted == nil || isMain(r.converted) || r.converted.refused {
			continue
		}
		for _, host := range r.converted.hosts {
			if p.inputs[serverKey{r.Gateway, host}] == nil {
				r.warnf(ReasonConflict, "the canary gets no requests for %s, which no other "+
					"Ingress has", host)
			}
		}
	}
}

func (p *pass) join(c *conversion, host string) {
	key := serverKey{c.gateway, host}
	in := p.inputs[key]
	if in == nil {
		in = &serverInput{serverKey: key, source: host}
		p.inputs[key] = in
		p.keys = append(p.keys, key)
	}
	in.members = append(in.members, c)
}

// addGateways gives each Gateway that serves Ingresses the defaults of ingress-nginx.
func (p *pass) addGateways(classes []*networkingv1.IngressClass) {
	own, _ := ownClasses(classes)
	settings := p.global.settings
	p.objects.IngressGateways = map[types.NamespacedName]*translate.IngressGateway{}
	if p.bases == nil {
		p.bases = map[types.NamespacedName]*networkingv1.Ingress{}
	}

	for _, name := range append(slices.Collect(maps.Values(own)), p.Config.Gateway) {
		if name.Name == "" || p.objects.IngressGateways[name] != nil {
			continue
		}
		g := &translate.IngressGateway{Certificate: p.defaultCertificate()}
		p.objects.IngressGateways[name] = g
		if proxies := p.objects.Proxies[name]; len(proxies.Trusted) == 0 &&
			len(settings.Proxies.Trusted) > 0 {
			proxies.Trusted, proxies.Protocol = settings.Proxies.Trusted, settings.Proxies.Protocol
			p.objects.Proxies[name], g.ClientIPHeader = proxies, settings.ClientIPHeader
		}

		if p.bases[name] == nil {
			p.bases[name] = &networkingv1.Ingress{ObjectMeta: metav1.ObjectMeta{
				Namespace: name.Namespace, Name: "_default", UID: baseUID,
			}}
		}
		p.join(p.convert(p.bases[name], name, ""), "")
	}
}

func (p *pass) defaultCertificate() *corev1.Secret {
	var source *corev1.Secret
	if namespace, name, ok := strings.Cut(p.Config.DefaultSSLCertificate, "/"); ok {
		source, _ = p.lookup("Secret", namespace, name).(*corev1.Secret)
	}
	if p.certificate != nil && source == p.source {
		return p.certificate
	}

	p.source, p.certificate = source, source
	if source == nil || !isKeyPair(source) {
		if p.fallback == nil {
			p.fallback = newFallbackCertificate()
		}
		p.certificate = p.fallback
	}
	return p.certificate
}

// addAliases adds the aliases of each host, unless they are hosts themselves.
func (p *pass) addAliases() {
	for _, key := range p.keys {
		in := p.inputs[key]
		i := slices.IndexFunc(in.members, func(c *conversion) bool {
			return c.annotations.Aliases != nil && c.annotations.Canary == nil &&
				slices.Contains(c.hosts, key.host)
		})
		if i < 0 || key.host == "" {
			continue
		}
		for _, alias := range in.members[i].annotations.Aliases {
			if at := (serverKey{key.gateway, alias}); p.inputs[at] == nil {
				p.inputs[at] = &serverInput{serverKey: at, source: key.host, members: in.members}
				p.keys = append(p.keys, at)
			}
		}
	}
}

// buildServers builds the servers whose inputs have changed, the most specific hosts first.
func (p *pass) buildServers() {
	previous := p.servers
	p.servers = make(map[serverKey]*server, len(p.inputs))
	for _, level := range []int{exactHost, wildcardHost, anyHost} {
		for _, key := range p.keys {
			if specificity(key.host) != level {
				continue
			}
			in := p.inputs[key]
			var wildcard *serverInput
			if level == exactHost {
				wildcard = p.inputs[serverKey{key.gateway, wildcardOf(key.host)}]
				in.wildcardTLS = wildcard != nil && hasTLS(wildcard.members)
			}

			s := previous[key]
			if s == nil || !s.equal(in) {
				s = newServer(in)
				s.keepRoutesOf(previous[key])
			}
			p.servers[key] = s

			for _, outer := range []*serverInput{wildcard, p.inputs[serverKey{key.gateway, ""}]} {
				if len(s.guards) > 0 && outer != nil && outer != in && p.Config.Compatibility != Nginx {
					outer.inner = append(outer.inner, s)
				}
			}
		}
	}
}

const (
	exactHost = iota
	wildcardHost
	anyHost
)

func specificity(host string) int {
	switch {
	case host == "":
		return anyHost
	case host[0] == '*':
		return wildcardHost
	}
	return exactHost
}

// collect passes on what the servers hold.
func (p *pass) collect() {
	byOwner := make(map[*conversion][]*server, len(p.conversions))
	for _, key := range p.keys {
		s := p.servers[key]
		for _, c := range s.members {
			byOwner[c] = append(byOwner[c], s)
		}
		if s.certificate != nil {
			p.objects.IngressCertificates = append(p.objects.IngressCertificates, *s.certificate)
		}
		if s.wwwRoute != nil && p.servers[serverKey{key.gateway, s.wwwName()}] == nil {
			p.addWWWRedirect(s)
		}
	}

	for i := range p.reports {
		r := &p.reports[i]
		p.addRoutes(r.converted, byOwner[r.converted])
		for _, s := range byOwner[r.converted] {
			r.warnings = append(r.warnings, s.warnings[r.converted]...)
		}
	}
	for name, g := range p.objects.IngressGateways {
		base := p.conversions[conversionID{ingress: p.bases[name]}]
		p.addRoutes(base, byOwner[base])
		g.ClientAuth = p.clientAuth(name)
	}
}

func (p *pass) addWWWRedirect(s *server) {
	p.objects.IngressRoutes = append(p.objects.IngressRoutes, s.wwwRoute)
	if s.coversWWW {
		certificate := *s.certificate
		certificate.Hosts = []string{s.wwwName()}
		p.objects.IngressCertificates = append(p.objects.IngressCertificates, certificate)
	}
}

// addRoutes adds the routes of one Ingress. Their order decides which get a number in their name:
// first the paths in the order of the rules, and then the default backends by host.
func (p *pass) addRoutes(c *conversion, servers []*server) {
	add := func(fallback bool) {
		for _, s := range servers {
			for _, yields := range []bool{false, true} {
				if route := s.routes[routeKey{c, yields, fallback}]; route != nil {
					p.objects.IngressRoutes = append(p.objects.IngressRoutes, route)
				}
			}
		}
	}

	slices.SortStableFunc(servers, func(a, b *server) int {
		return slices.Index(c.hosts, a.source) - slices.Index(c.hosts, b.source)
	})
	add(false)

	const last = "~" // follows every host name
	slices.SortStableFunc(servers, func(a, b *server) int {
		return cmp.Compare(cmp.Or(a.host, last), cmp.Or(b.host, last))
	})
	add(true)
}

func byName[T metav1.Object](objects []T) map[types.NamespacedName]T {
	index := make(map[types.NamespacedName]T, len(objects))
	for _, o := range objects {
		index[nameOf(o)] = o
	}
	return index
}

func nameOf(o metav1.Object) types.NamespacedName {
	return types.NamespacedName{Namespace: o.GetNamespace(), Name: o.GetName()}
}
