package translate

import "strings"

// Proxies describes the load balancers or CDN in front of a Gateway, and how long its nodes drain their
// connections. The zero value trusts none.
type Proxies struct {
	Trusted  []string `json:"trustedProxies,omitempty"` // networks and addresses
	Protocol bool     `json:"proxyProtocol,omitempty"`  // they send a PROXY protocol header
	// OffloadedPorts are the ports for which they terminate TLS.
	OffloadedPorts []int32 `json:"tlsOffloadedPorts,omitempty"`
	DrainSeconds   *int32  `json:"drainSeconds,omitempty"` // nil for the default
}

// Validate returns an error if a config cannot contain p.
func (p Proxies) Validate() error {
	return check("server:\n"+p.serverKeys()+"  port: 80\n", "server", nil)
}

// serverKeys returns the lines of the config's server section. TCP routes inherit proxy_protocol, but listeners do not.
func (p Proxies) serverKeys() string {
	var b strings.Builder
	if len(p.Trusted) > 0 {
		b.WriteString("  trusted_proxies: " + flow(p.Trusted) + "\n")
	}
	if p.Protocol {
		b.WriteString("  proxy_protocol: true\n")
	}
	if p.DrainSeconds != nil {
		b.WriteString("  timeouts: {drain: " + flow(*p.DrainSeconds) + "s}\n")
	}
	return b.String()
}

// markOffloaded marks the plain HTTP ports whose requests count as HTTPS.
func (g *gateway) markOffloaded(proxies Proxies) {
	for _, number := range proxies.OffloadedPorts {
		if p := g.ports[number]; p != nil {
			p.offloaded = !p.secure
		}
	}
}

// isHTTPS reports whether the port's clients use HTTPS.
func (p *port) isHTTPS() bool { return p.secure || p.offloaded }
