package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/downstream/listener"
	"github.com/pyserve/pyserve/node/filter/ip"
	"github.com/pyserve/pyserve/node/proxy"
	"github.com/pyserve/pyserve/node/proxy/tcp"
	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/proxyproto"
	"github.com/pyserve/pyserve/node/wire/socket"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const fieldTCP = "server.tcp"

// placeholderRoute returns a proxy.Route for a TCP route, so that the TCP route has the same status, metrics and
// commands as an HTTP route. The placeholder refers to a nonexistent listener, so it appears in no routing
// table.
func placeholderRoute(name string, r *resourcev1.Route, pool *upstream.Pool) (*proxy.Route, error) {
	none := []string{model.TCPKey("")}
	return proxy.NewRoute(name, &resourcev1.Route{Tcp: r.GetTcp(), Pool: name, Listeners: none}, pool, &proxy.Env{})
}

// tcpPools returns the names of the pools of TCP routes. It decodes only new and changed routes.
func (c *compiler) tcpPools() map[string]bool {
	section, names := c.g.section(model.KindRoute), map[string]bool{}
	for i, at := range section.Unchanged(c.previous.section(model.KindRoute)) {
		c.pace.Step()
		if at >= 0 && model.IsTCPKey(c.previous.routes[at].Key()) || at < 0 && model.IsTCPRoute(section.At(i).Body) {
			names[section.At(i).Name] = true
		}
	}
	return names
}

// buildTCPRoutes compiles the TCP routes and adds them to their listeners.
func (c *compiler) buildTCPRoutes() {
	c.g.tcp = make(map[string]*tcp.Route, len(c.tcpNames))
	for name := range c.tcpNames {
		if err := c.buildTCPRoute(name); err != nil {
			c.refusals.addf(fieldTCP, "route %s: %v", name, err)
		}
	}
}

func (c *compiler) buildTCPRoute(name string) (err error) {
	r, p := &resourcev1.Route{}, c.g.pool(name)
	if !c.g.decode(model.KindRoute, name, r) || len(r.GetListeners()) != 1 || r.GetPool() != name || p == nil {
		return errors.New("malformed TCP route resource")
	}
	s := c.g.service(r.GetListeners()[0])
	if s == nil || r.GetTcp().GetSsl() && s.tls == nil {
		return fmt.Errorf("listener %q is missing from the bundle or has no TLS config", r.GetListeners()[0])
	}
	var addresses *ip.Filter
	if r.GetIp() != nil {
		if addresses, err = ip.New(&c.env.Env, r.GetIp()); err != nil {
			return err
		}
	}
	var config *tls.Config
	if r.GetTcp().GetSsl() {
		config = s.tls.TCPConfig()
	}
	route := tcp.NewRoute(name, r, p.Pool, addresses, config, c.previous.tcpRoute(name))
	c.g.tcp[name], c.g.closesUnhealthy = route, c.g.closesUnhealthy || route.ClosesUnhealthy()
	if s.tcp == nil {
		s.tcp = &tcp.Table{ServesHTTP: true}
	}
	if s.tcp.Add(route); s.tls != nil {
		s.table.Forwarded = s.tcp.Claims
	}
	return nil
}

// tcpRoute returns the named TCP route, or nil. g may be nil.
func (g *Generation) tcpRoute(name string) *tcp.Route {
	if g == nil {
		return nil
	}
	return g.tcp[name]
}

// IsTCPListener reports whether the named listener serves only TCP routes.
func (n *Node) IsTCPListener(name string) bool {
	g := n.live.Load()
	if g == nil {
		return false
	}
	s := g.service(name)
	return s != nil && s.tcp != nil && !s.tcp.ServesHTTP
}

// tcpForwarder forwards the connections of TCP routes, and closes them when their endpoints become unhealthy.
type tcpForwarder struct {
	server  tcp.Server
	logger  *slog.Logger
	recheck notifier // wakes closeUnhealthy
}

// forPort returns the listener.Options.Forwarder of a port.
func (f *tcpForwarder) forPort(
	ctx context.Context, p *port, failed func(tls.ConnectionState, error),
) func() listener.Forwarder {
	server := f.server
	server.HandshakeFailed = failed
	table := func() *tcp.Table {
		if s := p.serving.Load(); s != nil {
			return s.tcp
		}
		return nil
	}
	forward := func(conn *socket.Conn, header proxyproto.Header, timeout time.Duration) bool {
		return server.Serve(ctx, table, conn, header, timeout)
	}
	return func() listener.Forwarder {
		if table() == nil {
			return nil
		}
		return forward
	}
}

// closeUnhealthy implements "on_unhealthy: close" and runs until ctx is done. Generation.keepsTunnel handles
// connections opened after an endpoint was marked unhealthy.
func (f *tcpForwarder) closeUnhealthy(ctx context.Context, live func() *Generation) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.recheck:
		}
		g := live()
		if g == nil || !g.closesUnhealthy {
			continue
		}
		closed := f.server.Tunnels.CloseIf(func(owner any) bool {
			t, _ := owner.(proxy.TunnelOwner)
			r := g.tcp[t.Route]
			return r != nil && model.IsTCPKey(t.Key) && r.MustClose(t)
		})
		if closed > 0 {
			f.logger.Info("closed TCP connections to unhealthy or removed endpoints", "connections", closed)
		}
	}
}
