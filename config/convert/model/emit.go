package model

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config"
)

// Result is a converted config.
type Result struct {
	// Document is the config file. Its comments repeat the findings.
	Document []byte
	// Findings are sorted by file and line.
	Findings []Finding
	// Routes is the number of routes in the file.
	Routes int
	// Settings is the number of directives read, and Listed the number of lines with findings.
	Settings, Listed int
}

type document struct {
	Server server      `yaml:"server"`
	SSL    *sslSection `yaml:"ssl,omitempty"`
}

type server struct {
	Host           string          `yaml:"host,omitempty"`
	Port           int             `yaml:"port,omitempty"`
	HTTPPort       int             `yaml:"http_port,omitempty"`
	HTTP3          bool            `yaml:"http3,omitempty"`
	ProxyProtocol  bool            `yaml:"proxy_protocol,omitempty"`
	TrustedProxies []string        `yaml:"trusted_proxies,omitempty"`
	Listeners      []listener      `yaml:"listeners,omitempty"`
	Defaults       Map             `yaml:"defaults,omitempty"`
	TCP            []*tcpSection   `yaml:"tcp,omitempty"`
	Routes         []*routeSection `yaml:"reverse_proxy"` // must be last

	tls bool // whether the main listener uses TLS
}

// Emit generates the config. file and format identify the source in the header comment.
func (c *Config) Emit(file, format string) (*Result, error) {
	doc := document{Server: server{TrustedProxies: c.TrustedProxies}}
	names := c.addListeners(&doc.Server, file)
	doc.Server.TCP = c.tcpRoutes(&doc.Server, names)
	if doc.Server.tls || slices.ContainsFunc(doc.Server.TCP, func(s *tcpSection) bool { return s.SSL }) {
		doc.SSL = c.sslSection(file)
		doc.SSL.Enabled = doc.Server.tls
	}
	var routes []*route
	if len(c.sockets) > 0 || len(c.tcp) == 0 {
		routes = c.routes(file)
	}
	for _, r := range routes {
		s := r.section()
		for _, socket := range r.sockets {
			s.Listeners = append(s.Listeners, names[socket])
		}
		slices.Sort(s.Listeners)
		// With http_port set, a route without listeners would also redirect plain HTTP.
		if doc.Server.HTTPPort == 0 && slices.Equal(s.Listeners, []string{"main"}) {
			s.Listeners = nil
		}
		doc.Server.Routes = append(doc.Server.Routes, s)
	}
	doc.Server.moveToDefaults()
	c.validateTCP(&doc)
	slices.SortStableFunc(c.findings, func(a, b Finding) int { return cmp.Or(cmp.Compare(a.File, b.File), a.Line-b.Line) })
	head, comments := c.comments(routes)
	title := fmt.Sprintf("Written by pyservectl convert from %s (%s).", baseName(file), format)
	text, err := doc.encode(append([]string{title}, head...), comments)
	if err != nil {
		return nil, fmt.Errorf("encode the config: %w", err)
	}
	if c.SSL.ACME != nil {
		_, problems := config.Parse(text, func(string) ([]byte, error) { return nil, config.ErrStored })
		for _, p := range problems {
			if !p.Warning && strings.HasPrefix(p.Path, "ssl.acme") {
				c.SSL.ACME = nil
				c.Listf(Source{File: file, Line: 1}, "ACME is omitted: %s", p.Message)
				return c.Emit(file, format)
			}
		}
	}
	lines := slices.CompactFunc(slices.Clone(c.findings), func(a, b Finding) bool { return a.File == b.File && a.Line == b.Line })
	return &Result{text, c.findings, len(routes) + len(doc.Server.TCP), c.Settings, min(len(lines), c.Settings)}, nil
}

// routes returns the validated and prioritized routes in evaluation order.
func (c *Config) routes(file string) (routes []*route) {
	sockets := c.openSockets()
	for e := flatten(c); e != nil; e = e.next {
		r := &route{region: e.region, outcome: e.outcome}
		if r.sockets == nil {
			r.sockets = sockets
		}
		if r.at.File == "" {
			r.at = Source{File: file, Line: 1}
		}
		routes = append(routes, r)
	}
	routes = dropHidden(routes)
	sections := map[*addressSet]*ipSection{}
	for _, r := range routes {
		r.validate(c)
		if r.denied != nil && sections[r.denied] == nil {
			sections[r.denied] = r.denied.denying()
		}
		if r.ip = sections[r.denied]; r.why != nil {
			if r.why.File == "" {
				r.why.File, r.why.Line = file, 1
			}
			c.list(r.why)
		}
	}
	routes = protectRefusals(simplify(routes), c.Decodes, sockets)
	prioritize(routes)
	return routes
}

// comments returns the file's header comments and the comments for each route.
func (c *Config) comments(routes []*route) (head []string, comments [][]string) {
	const maxHidden = 20
	comments = make([][]string, len(routes))
	shown := map[Finding]bool{}
	text := func(f Finding) string {
		shown[f], f.File = true, baseName(f.File)
		return f.String()
	}
	for i, r := range routes {
		if r.comment != "" {
			comments[i] = append(comments[i], r.comment)
		}
		if r.why != nil {
			comments[i] = append(comments[i], text(*r.why))
		}
		if r.closed {
			comments[i] = append(comments[i], "This route responds 403 until you convert that line.")
		}
		for _, hidden := range r.hidden[:min(len(r.hidden), maxHidden)] {
			comments[i] = append(comments[i], "It replaces "+oneLine(hidden.section()))
		}
	}
	for _, f := range c.findings {
		if shown[f] {
			continue
		}
		if i := slices.IndexFunc(routes, func(r *route) bool {
			return r.at.File == f.File && r.at.Line <= f.Line && f.Line <= max(r.at.Line, r.at.End)
		}); i >= 0 {
			comments[i] = append(comments[i], text(f))
		} else {
			head = append(head, text(f))
		}
	}
	return head, comments
}

func baseName(file string) string { return path.Base(strings.ReplaceAll(file, `\`, "/")) }
