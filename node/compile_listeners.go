package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/downstream/connserver"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/filter/errorpage"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// bindTimeout limits the DNS lookup of the listen host.
const bindTimeout = 5 * time.Second

// readListeners decodes the listener resources, starting with the main listener.
func (c *compiler) readListeners() {
	section := c.g.section(model.KindListener)
	if at, ok := section.Find(model.ListenerName); ok {
		c.readListener(section.At(at))
	} else if c.flags.main != "" {
		c.addListener(model.ListenerName, &resourcev1.Listener{})
	} else {
		c.refusals.addf("server", "bundle has no listener")
	}
	for i := range section.Len() {
		if r := section.At(i); r.Name != model.ListenerName {
			c.readListener(r)
		}
	}
}

func (c *compiler) readListener(resource bundle.Resource) {
	l := &resourcev1.Listener{}
	if err := resource.Decode(l); err != nil {
		c.refusals.addf("", "%v", err)
		return
	}
	if resource.Name != model.ListenerName && l.GetAdditional() == nil && !l.GetHttpsRedirect() {
		c.refusals.addf("", "unexpected main listener %q in the bundle", resource.Name)
		return
	}
	c.addListener(resource.Name, l)
}

func (c *compiler) addListener(name string, l *resourcev1.Listener) {
	c.listeners = append(c.listeners, l)
	c.g.services = append(c.g.services, &service{
		generation: c.g, name: name, number: l.GetPort(),
		routes: routeSet{others: name == model.ListenerName || l.GetHttpsRedirect() || l.GetAdditional().GetDefault()},
	})
}

// trustedProxies returns the main listener's trusted networks, which apply to all listeners.
func (c *compiler) trustedProxies() (trusted []netip.Prefix) {
	for _, text := range c.listeners[0].GetTrustedProxies() {
		network, err := netip.ParsePrefix(text)
		if err != nil {
			c.refusals.addf(fieldTrusted, "invalid CIDR network %q", text)
			continue
		}
		if network.Addr().Is4In6() && network.Bits() >= 96 {
			network = netip.PrefixFrom(network.Addr().Unmap(), network.Bits()-96)
		}
		trusted = append(trusted, network.Masked())
	}
	return trusted
}

// buildServices fills in each service, except for its routing table.
func (c *compiler) buildServices() {
	trusted, pages := c.trustedProxies(), c.unmatchedErrorPages()
	for i, s := range c.g.services {
		s.table = &proxy.Table{Listener: s.name, Trusted: trusted, ErrorPages: pages}
		s.table.Port, s.table.AddressHeader = uint16(s.number), c.listeners[0].GetClientIpHeader()
		if s.table.AddressHeader == model.NoClientIPHeader {
			s.table.Trusted = nil
		}
		s.table.TLSOffloaded = c.listeners[i].GetAdditional().GetTlsOffloaded()
		if c.g.tracer != nil {
			s.table.Tracing = c.g.tracer.policy
		}
		if c.listeners[i].GetProxyProtocol() {
			s.proxyProtocol = trusted
		}
		s.tls = c.configureTLS(c.listeners[i], s.table)
		if c.listeners[i].GetTcp() {
			s.tcp = &tcp.Table{}
		}
	}
}

// unmatchedErrorPages returns the error pages for unmatched requests, or nil. The main listener's pages apply
// to all listeners.
func (c *compiler) unmatchedErrorPages() *errorpage.Set {
	resources := c.listeners[0].GetErrorPages()
	if len(resources) == 0 {
		return nil
	}
	pages, err := errorpage.New(&c.env.Env, &resourcev1.ErrorPages{Pages: resources})
	if err != nil {
		c.refusals.addf(fieldDefaults, "%v", err)
	}
	return pages
}

// bindPorts binds all listener addresses, reusing live ports and their connections.
func (c *compiler) bindPorts() {
	for i, s := range c.g.services {
		address := c.addressOf(s.name, c.listeners[i])
		if live := c.previous.portAt(address, s.name); live != nil && !c.g.usesPort(live) {
			s.port = live
			continue
		}
		c.bind(s, address)
	}
	if len(c.refusals) > 0 {
		return
	}
	httpsPort := c.httpsPort()
	for i, s := range c.g.services {
		s.table.HTTPSPort = httpsPort
		if c.listeners[i].GetHttpsRedirect() {
			s.table.HTTPS = c.httpsRedirect(httpsPort)
		}
		c.bindHTTP3(s, c.listeners[i])
	}
}

// httpsPort returns the port for redirects to HTTPS.
func (c *compiler) httpsPort() int {
	for _, l := range c.listeners {
		if port := cmp.Or(l.GetHttpsPort(), l.GetHttp3Port()); port != 0 { // server.https_port
			return int(port)
		}
	}
	if main := c.g.main(); main.tls != nil {
		return main.port.number()
	}
	return 443
}

// httpsRedirect returns the redirect to the main listener.
func (c *compiler) httpsRedirect(port int) *proxy.HTTPSRedirect {
	main := c.g.main()
	return &proxy.HTTPSRedirect{Port: port, Covers: func(host []byte) bool {
		return main.tls != nil && main.tls.Covers(string(host)) || main.tcp != nil && main.tcp.Claims(host)
	}}
}

// addressOf returns a listener's host:port. An address in the node's options takes precedence over the listener
// resource.
func (c *compiler) addressOf(name string, l *resourcev1.Listener) string {
	if address := c.flags.address(name); address != "" {
		return address
	}
	return net.JoinHostPort(l.GetHost(), strconv.FormatUint(uint64(l.GetPort()), 10))
}

func (c *compiler) bind(s *service, address string) {
	ctx, cancel := context.WithTimeout(context.Background(), bindTimeout)
	defer cancel()
	p := &port{address: address}
	p.awaitsAddress.Store(c.stored && listener.IsAddressMissing(address))
	socket, hold := c.inherited.takeTCP(s.name, address)
	var err error
	if socket == nil {
		if socket, err = c.activated.dup(address); err != nil {
			c.refusals.addf(c.bindField(s.name, err), "%s", err)
			return
		}
	}
	p.server = connserver.New(c.proxy, p)
	failures := &c.handshakes // the listener must not retain the compiler
	failed := func(state tls.ConnectionState, err error) { failures.add(p, state, err) }
	bound, err := listener.Bind(ctx, address, listener.Options{
		Socket: socket, Hold: hold, Forwarder: c.tcp.forPort(c.lifetime, p, failed), Batcher: c.batcher,
		ConnServer: p.server, TLS: p.tls, CloseAfterResponse: c.Draining, Limit: c.limit,
		TrustedProxies: &listener.TrustedProxies{Networks: p.proxyProtocolNetworks, Headers: &c.proxyHeaders},
		Logger:         c.logger, SharePortWith: c.replacedSocket(address),
		HandshakeFailed: failed, FreeBind: p.awaitsAddress.Load(),
	})
	if err != nil {
		c.refusals.addf(c.bindField(s.name, err), "cannot listen on %s: %s%s",
			address, listener.Reason(address, err), c.activated.hint(address, err))
		return
	}
	p.Listener = bound
	s.port, s.bound = p, true
}

// MissingAddresses returns the listen addresses that no interface has had since startup; see PrepareStored.
func (n *Node) MissingAddresses() (missing []string) {
	live := n.live.Load()
	if live == nil {
		return nil
	}
	for _, s := range live.services {
		if s.port.awaitsAddress.Load() && listener.IsAddressMissing(s.port.address) {
			missing = append(missing, s.port.address)
		} else {
			s.port.awaitsAddress.Store(false)
		}
	}
	return missing
}

// replacedSocket returns a socket on address's port that the next generation may drop, or nil. It never returns
// a systemd-activated socket, since the port conflict would recur on the next start.
func (c *compiler) replacedSocket(address string) *net.TCPListener {
	_, wanted, _ := net.SplitHostPort(address)
	for _, in := range c.inherited.tcp {
		if _, number, _ := net.SplitHostPort(in.Address); number == wanted && c.activated.find(in.Address) == nil {
			return in.Socket
		}
	}
	if c.previous == nil {
		return nil
	}
	for _, s := range c.previous.services {
		if _, number, _ := net.SplitHostPort(s.port.Address()); number == wanted &&
			!c.g.usesPort(s.port) && c.activated.find(s.port.address) == nil {
			return s.port.Socket()
		}
	}
	return nil
}

// bindField returns the setting to change to fix a bind error.
func (c *compiler) bindField(name string, err error) string {
	var lookup *net.DNSError
	badHost := errors.Is(err, syscall.EADDRNOTAVAIL) || errors.As(err, &lookup)
	switch {
	case c.flags.address(name) != "":
		return flagListen
	case c.tcpNames[name]:
		return fieldTCP
	case name == model.PlainListenerName && !badHost:
		return fieldPlainPort
	case name != model.ListenerName && name != model.PlainListenerName:
		return fieldListeners
	case badHost:
		return fieldHost
	}
	return fieldPort
}

// addressFlags holds the listen addresses from Options, which override the config.
type addressFlags struct {
	main    string
	byName  map[string]string
	ownPort func(listener string) string
}

// address returns the address override for the named listener, or "" if it has none.
func (f *addressFlags) address(name string) string {
	address := f.byName[name]
	switch {
	case name == model.ListenerName:
		return f.main
	case address == "" && f.ownPort != nil:
		return f.ownPort(name)
	}
	return address
}

// warnUnused warns about --listen overrides for listeners that are not in the config.
func (f *addressFlags) warnUnused(logger *slog.Logger, g, old *Generation) {
	for name, address := range f.byName {
		if g.service(name) == nil && (old == nil || old.service(name) != nil) {
			logger.Warn("--listen names a listener that is not in the config",
				"listener", name, "address", address)
		}
	}
}
