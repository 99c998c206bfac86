package translate

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"maps"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Each list item is one line.
const itemStart, itemEnd = "    - {", "}\n"

func (g *gateway) sortedPorts() []*port {
	return slices.SortedFunc(maps.Values(g.ports), func(a, b *port) int { return cmp.Compare(a.number, b.number) })
}

// render sets the Gateway's resources, config, files, digest and ports.
func (g *gateway) render(s *snapshot, t *table, proxies Proxies) {
	var listeners, clientAuth []*line
	var certificates []*certificateEntry
	item := func(list *[]*line, m mapping) { *list = append(*list, lineOf(m)) }
	for _, p := range g.sortedPorts() {
		g.Ports = append(g.Ports, p.number)
		if p.http != "" {
			listener := mapping{"name": p.http, "port": p.number, "ssl": p.secure}
			if p.offloaded {
				listener["tls_offloaded"] = true
			}
			if proxies.Protocol {
				listener["proxy_protocol"] = true
			}
			if g.servesOnlyIngress(p) {
				listener["check_server_name"] = false
			}
			item(&listeners, listener)
		}
		scope := []string{p.listenerName()}
		var terminated []string
		var auth mapping
		for _, l := range p.listeners {
			if !l.programmed() || !l.servesHTTP() && t.terminated[l] == nil {
				continue
			}
			terminated = append(terminated, t.terminated[l]...)
			certificates = append(certificates, l.certificateEntries()...)
			if a := l.clientAuth; a != nil {
				auth, t.files[a.file] = mapping{"listeners": scope, "mode": a.mode, "ca_file": a.file}, a.pem
			}
		}
		if auth != nil {
			for hosts := range slices.Chunk(terminated, maxHostsPerRoute) { // only HTTPS validates client certificates
				item(&clientAuth, mapping{"listeners": scope, "hosts": hosts, "mode": "off"})
			}
			item(&clientAuth, auth)
		}
		for _, entry := range g.ingressClientAuth(t, p) {
			item(&clientAuth, entry)
		}
	}

	d := &document{
		title: keyOf(g.Object), serverKeys: proxies.serverKeys() + g.ingress.serverKeys(),
		listeners: listeners, clientAuth: clientAuth, tcp: t.tcp,
	}
	g.assemble(s, d, certificates, t)
}

// assemble builds the resources from the parts of the config, and parses only the new parts.
func (g *gateway) assemble(s *snapshot, d *document, certificates []*certificateEntry, t *table) {
	files := t.files
	g.Files = func() map[string][]byte {
		all := maps.Clone(files)
		for _, c := range certificates {
			maps.Copy(all, c.files())
		}
		return all
	}
	if certificates != nil { // listeners with TLS need one
		first := certificateEntry{keyPair: certificates[0].keyPair, listener: certificates[0].listener}
		d.certificates = []*line{first.line()}
		maps.Copy(files, first.files())
	}
	head := s.parts.head(string(d.text()), files)
	a := newAssembly(head, t.usage[routeCount], len(certificates))

	d.certificates = a.addCertificates(s, certificates)
	d.routes = make([]*line, 0, t.usage[routeCount])
	orders := regexOrders{}
	for section, lines := range t.lines {
		for i := range lines {
			route := s.parts.route(&lines[i], orders.next(&lines[i], section), files)
			a.add(route)
			d.routes = append(d.routes, route.line)
		}
	}

	g.Config, g.Digest = d.text, hex.EncodeToString(a.digest.Sum(nil))
	if g.Err = a.err; a.err == nil {
		g.Resources = &a.Resources
	}
}

// assembly merges parts.
type assembly struct {
	model.Resources
	digest hash.Hash
	err    error
}

func newAssembly(head *part, routes, certificates int) *assembly {
	a := &assembly{digest: sha256.New()}
	if head.err == nil {
		a.Resources = *head.Resources
	}
	a.Certificates = make(map[string]*resourcev1.Certificate, certificates)
	a.Routes = make(map[string]*resourcev1.Route, routes)
	a.Pools = make(map[string]*resourcev1.Pool, routes)
	a.Files, a.Texts, a.Secrets = map[string][]byte{}, map[string]*resourcev1.Text{}, model.Secrets{}
	a.add(head)
	return a
}

// add adds everything but the listeners and certificates of a part.
func (a *assembly) add(p *part) {
	a.digest.Write(p.sum[:])
	if p.err != nil {
		a.err = cmp.Or(a.err, p.err)
		return
	}

	for _, route := range p.routes {
		a.Routes[route.name] = route.value
	}
	for _, pool := range p.pools {
		a.Pools[pool.name] = pool.value
	}
	maps.Copy(a.Files, p.Files)
	maps.Copy(a.Texts, p.Texts)
	maps.Copy(a.Secrets, p.Secrets)
}

// addCertificates adds one resource per file, named as by package config. It returns the lines
// of the entries.
func (a *assembly) addCertificates(s *snapshot, entries []*certificateEntry) (lines []*line) {
	byFile := make(map[string][]*certificateEntry, len(entries))
	for _, e := range entries {
		byFile[e.certFile] = append(byFile[e.certFile], e)
	}
	for i, e := range entries {
		if byFile[e.certFile][0] != e {
			continue
		}
		name := e.certFile
		if i == 0 {
			name = model.CertificateName
		}
		c := s.certificatePart(byFile[e.certFile], i > 0)
		a.Certificates[name] = c.resource
		a.digest.Write(c.sum[:])
		lines = append(lines, c.lines...)
	}
	return lines
}

// document holds the lines of a config. It references no resources, so keeping it is cheap.
type document struct {
	title                                            objectKey
	serverKeys                                       string
	certificates, clientAuth, listeners, tcp, routes []*line
}

func lineOf(m mapping) *line { return &line{keys: strings.TrimPrefix(pairs(m), ", ")} }

func (d *document) text() []byte {
	text := fmt.Appendf(nil, "# Generated from %s.\n", d.title)
	list := func(key string, lines []*line) {
		if len(lines) > 0 {
			text = fmt.Appendf(text, "  %s:\n", key)
		}
		for _, l := range lines {
			text = fmt.Append(text, itemStart, l.keys, l.shared, itemEnd)
		}
	}
	if d.certificates != nil {
		text = append(text, "ssl:\n"...)
		list("certificates", d.certificates)
		list("client_auth", d.clientAuth)
	}
	text = fmt.Appendf(text, "server:\n  port: %d\n  defaults: %s\n%s", mainPort, routeDefaults,
		d.serverKeys)
	list("listeners", d.listeners)
	list("tcp", d.tcp)
	list("reverse_proxy", d.routes)
	return text
}

// fileName returns a name for a file that is unique to its content.
func fileName(content []byte) string {
	sum := sha256.Sum256(content)
	return "sha256-" + hex.EncodeToString(sum[:16])
}
