package traefik

import (
	"cmp"
	"net/http"
	"net/url"
	"strconv"

	"github.com/pyserve/pyserve/config/convert/model"
)

// service converts a router's service to an action. If the service is not a load balancer, the action responds
// with 501.
func (r *reader) service(router *node) *model.Action {
	name := router.value("service")
	service := r.root.get("http", "services").named(withoutProvider(name))
	balancer := service.get("loadBalancer")
	switch {
	case name == "noop@internal":
		return model.Status(http.StatusTeapot)
	case len(balancer.get("servers").all()) == 0 || name == withoutProvider(name)+"@internal":
		r.listf(router, "router %s has no load balancer in this file: set backends on the route", router.name)
		return model.Status(http.StatusNotImplemented)
	case service.get("middlewares") != nil:
		r.listf(service.get("middlewares"), "service middlewares are not converted and may affect access control")
		return model.Status(http.StatusForbidden)
	}
	a := &model.Action{}
	a.Set("rewrite_redirects", false)
	if balancer.value("passHostHeader") != "false" {
		a.Set("preserve_host", true)
	}
	for _, server := range balancer.get("servers").all() {
		b, ok := parseServer(server, a)
		if !ok {
			r.listf(server, "server URL is invalid or uses preservePath: set host, port and rewrite")
			return model.Status(http.StatusNotImplemented)
		}
		a.Backends = append(a.Backends, b)
	}
	if cookie := balancer.get("sticky", "cookie"); cookie != nil {
		a.Set("sticky", model.Map{"cookie": cmp.Or(cookie.value("name"), "pyserve_backend")})
	}
	if check := balancer.get("healthCheck"); check != nil {
		section := model.Map{"type": "http"}
		for _, option := range check.all() {
			if model.OneOf(option.key(), "path interval timeout") {
				section[option.key()] = option.text
			} else {
				r.listf(option, "healthCheck.%s is not converted", option.name)
			}
		}
		a.Set("health_check", section)
	}
	for _, option := range balancer.all() {
		if !model.OneOf(option.key(), "servers passhostheader sticky healthcheck responseforwarding") {
			r.listf(option, "%s is not converted: see tls and load_balancing", option.name)
		}
	}
	return a
}

// parseServer parses a server of a load balancer. Traefik ignores the path of its URL by default.
func parseServer(server *node, a *model.Action) (model.Backend, bool) {
	u, err := url.Parse(server.value("url"))
	if err != nil || u.Hostname() == "" || !model.OneOf(u.Scheme, "http https h2c") || server.isTrue("preservePath") {
		return model.Backend{}, false
	}
	b := model.Backend{Host: u.Hostname(), Port: 80, SSL: u.Scheme == "https"}
	if port, err := strconv.Atoi(u.Port()); err == nil {
		b.Port = port
	} else if b.SSL {
		b.Port = 443
	}
	if u.Scheme == "h2c" {
		a.Set("http2", true)
	}
	if weight, err := strconv.Atoi(server.value("weight")); err == nil && weight != 1 {
		b.Weight = &weight
	}
	return b, true
}
