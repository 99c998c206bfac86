// Package caddy translates a Caddyfile into the rules of package model, with the semantics of Caddy 2.11.
//
// Caddy selects one site, sorts the directives of each block except route, and runs them in turn. A matcher sees the request as
// earlier directives have left it, so the translation forks at each conditional rewrite and each block.
package caddy

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/convert/model"
)

// reader holds the global options and the result.
type reader struct {
	*model.Config
	order               []string
	namedRoutes         map[string]*directive
	httpPort, httpsPort int
	defaultBind         *directive
	autoHTTPS           []string
	email               string
	localCerts, noHTTP3 bool
	// hiddenPeer and hiddenClient are set if a node cannot know the address that remote_ip or client_ip compares.
	hiddenPeer, hiddenClient bool
	// guards is set if any directive can refuse a request.
	guards bool
	// budget is the number of steps that may still be built or translated.
	budget int
}

// Read translates a Caddyfile.
func Read(file model.File, included model.Included) (*model.Config, error) {
	top, err := parse(file)
	if err != nil {
		return nil, err
	}
	im := &importer{included: included, snippets: map[string][]*directive{}}
	if top, err = im.expand(top, nil, 0); err != nil {
		return nil, err
	}
	r := &reader{
		Config: &model.Config{Decodes: true}, order: slices.Clone(defaultOrder), namedRoutes: map[string]*directive{},
		httpPort: 80, httpsPort: 443, guards: slices.ContainsFunc(top, mayRefuse), budget: 5000 + 20*im.count,
	}
	var sites, missing []*directive
	for i, d := range top {
		r.Settings += d.size()
		switch {
		case len(sites) > 0 && sites[0].at.End == 0: // inside the site without braces
		case d.name == "":
			r.globalOptions(d.block)
		case strings.HasPrefix(d.name, "&("):
			r.namedRoutes[strings.Trim(d.name, "&()")] = d
		case d.name == "import":
			missing = append(missing, d)
		case d.block == nil && len(sites) > 0:
			return nil, fmt.Errorf("%s:%d: a directive is outside of all sites", d.at.File, d.at.Line)
		case d.block == nil:
			d.block = top[i+1:]
			fallthrough
		default:
			sites = append(sites, d)
		}
	}
	if len(sites) == 0 {
		return nil, errors.New(file.Name + " has no site")
	}
	if err := r.addSites(sites, missing); err != nil {
		return nil, err
	}
	return r.Config, nil
}

var errorStatus = regexp.MustCompile(`^[45]\d\d$`)

func mayRefuse(d *directive) bool {
	return d.name == "abort" || d.name == "error" || strings.HasSuffix(d.name, "auth") ||
		d.name == "respond" && slices.ContainsFunc(d.args, errorStatus.MatchString) || slices.ContainsFunc(d.block, mayRefuse)
}

func (r *reader) globalOptions(block []*directive) {
	for _, d := range block {
		port, err := strconv.ParseUint(d.arg(0), 10, 16)
		switch {
		case d.name == "http_port" && err == nil && port > 0:
			r.httpPort = int(port)
		case d.name == "https_port" && err == nil && port > 0:
			r.httpsPort = int(port)
		case d.name == "email" && !strings.Contains(d.arg(0), "{"):
			r.email = d.arg(0)
		case d.name == "default_bind":
			r.defaultBind = d
		case d.name == "auto_https":
			r.autoHTTPS = d.args
		case d.name == "local_certs":
			r.localCerts = true
		case d.name == "order":
			r.reorder(d)
		case d.name == "servers":
			r.serverOptions(d)
		case !isOneOf(d.name, "debug admin log grace_period shutdown_delay storage persist_config metrics skip_install_trust"):
			r.Listf(d.at, "the global option %s is not converted", d.name)
		}
	}
}

func isOneOf(word, list string) bool { return slices.Contains(strings.Fields(list), word) }

// reorder applies "order DIRECTIVE first|last|before OTHER|after OTHER". Plugins always run first, to fail closed.
func (r *reader) reorder(d *directive) {
	if !slices.Contains(r.order, d.arg(0)) {
		return
	}
	r.order = slices.DeleteFunc(r.order, func(name string) bool { return name == d.arg(0) })
	other := slices.Index(r.order, d.arg(2))
	position := map[string]int{"last": len(r.order), "before": other, "after": other + 1}[d.arg(1)]
	r.order = slices.Insert(r.order, max(position, 0), d.arg(0))
}

func (r *reader) serverOptions(servers *directive) {
	for _, d := range servers.block {
		switch networks, ok := parseNetworks(d.args[min(1, len(d.args)):]); {
		case d.name == "trusted_proxies" && d.arg(0) == "static" && ok && len(servers.args) == 0:
			r.hiddenPeer = true
			for _, n := range networks {
				r.TrustedProxies = append(r.TrustedProxies, n.String())
			}
		case d.name == "protocols":
			r.noHTTP3 = r.noHTTP3 || !slices.Contains(d.args, "h3")
		case d.name == "client_ip_headers" && strings.EqualFold(strings.Join(d.args, " "), "X-Forwarded-For"):
		case isOneOf(d.name, "trusted_proxies client_ip_headers listener_wrappers"):
			r.hiddenPeer, r.hiddenClient = r.hiddenPeer || d.name == "listener_wrappers", true
			r.Listf(d.at, "%s is not converted: set server.trusted_proxies and server.proxy_protocol", d.name)
		case !isOneOf(d.name, "name metrics log_credentials trace trusted_proxies_strict enable_full_duplex keepalive_interval"):
			r.Listf(d.at, "the server option %s is not converted", d.name)
		}
	}
}
