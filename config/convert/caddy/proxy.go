package caddy

import (
	"cmp"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/convert/model"
)

// proxy converts reverse_proxy.
func (r *reader) proxy(s *step, req request) *model.Action {
	a := &model.Action{}
	a.Set("rewrite_redirects", false)
	upstreams := s.args
	for _, d := range s.block {
		if d.name == "to" {
			upstreams = slices.Concat(upstreams, d.args)
		}
	}
	for _, text := range upstreams {
		b, ok := parseUpstream(text)
		if !ok {
			r.Listf(s.at, "reverse_proxy: an upstream has a variable or is not a single address")
			return model.Status(http.StatusNotImplemented)
		}
		if a.Backends = append(a.Backends, b); strings.HasPrefix(text, "h2c://") {
			a.Set("http2", true)
		}
	}
	if a.Backends == nil {
		r.Listf(s.at, "reverse_proxy: dynamic upstreams are not converted")
		return model.Status(http.StatusNotImplemented)
	}
	for _, d := range s.block {
		if !r.proxyOption(d, a, req) {
			r.Listf(d.at, "%s is not converted in this form, and may affect access", d.name)
			return model.Status(http.StatusForbidden)
		}
	}
	// Caddy sends the client's Host, except to HTTPS upstreams.
	if preserve, ok := a.Other["preserve_host"]; !ok && !a.Backends[0].SSL {
		a.Set("preserve_host", true)
	} else if preserve == false {
		delete(a.Other, "preserve_host")
	}
	return a
}

var upstreamSyntax = regexp.MustCompile(`^(?:(https?|h2c)://)?(\[[0-9a-fA-F:]+\]|[\w.-]*)(?::(\d{1,5}))?$`)

func parseUpstream(text string) (model.Backend, bool) {
	if file, ok := strings.CutPrefix(text, "unix/"); ok {
		return model.Backend{Host: "unix:" + file}, !strings.Contains(file, "{")
	}
	m := upstreamSyntax.FindStringSubmatch(text)
	if m == nil {
		return model.Backend{}, false
	}
	b := model.Backend{Host: cmp.Or(strings.Trim(m[2], "[]"), "localhost"), Port: 80, SSL: m[1] == "https"}
	if m[3] != "" {
		b.Port, _ = strconv.Atoi(m[3])
	} else if b.SSL {
		b.Port = 443
	}
	b.SSL = b.SSL || m[1] == "" && b.Port == 443
	return b, true
}

// section returns a mapping of a's options, and creates it if necessary.
func section(a *model.Action, key string) model.Map {
	if a.Other[key] == nil {
		a.Set(key, model.Map{})
	}
	return a.Other[key].(model.Map)
}

var (
	policies = map[string]string{
		"random": "random", "round_robin": "round_robin", "least_conn": "least_request", "random_choose": "least_request",
		"ip_hash": "maglev", "client_ip_hash": "maglev",
	}
	healthKeys = map[string]string{
		"health_uri": "path", "health_path": "path", "health_interval": "interval", "health_timeout": "timeout",
		"health_status": "expected_status",
	}
	// standardHeaders are the values of header_up that nodes send anyway.
	standardHeaders = regexp.MustCompile(`^((X-Real-Ip|X-Forwarded-For) \{(remote|remote_host|client_ip)\}|` +
		`X-Forwarded-Proto \{scheme\}|X-Forwarded-Host \{host(port)?\}|(Connection|Upgrade) .*)$`)
)

// proxyOption converts a subdirective of reverse_proxy. It returns false if the route must be closed.
func (r *reader) proxyOption(d *directive, a *model.Action, req request) bool {
	header, value := http.CanonicalHeaderKey(d.arg(0)), shorthands.Replace(d.arg(1))
	switch {
	case d.name == "header_up" && header == "Host" && isOneOf(value, "{host} {hostport} {upstream_hostport}"):
		a.Set("preserve_host", value != "{upstream_hostport}")
	case d.name == "header_up" && standardHeaders.MatchString(header+" "+value):
	case d.name == "header_up":
		edit, ok := r.requestEdit(d, req)
		a.Request = append(a.Request, edit)
		return ok
	case d.name == "header_down":
		a.Response = append(a.Response, r.responseEdit(d.at, d.args, req)...)
	case d.name == "transport":
		r.transport(d, a)
		return d.arg(0) == "http"
	case d.name == "lb_policy" && policies[d.arg(0)] != "":
		section(a, "load_balancing")["policy"] = policies[d.arg(0)]
	case d.name == "lb_policy" && d.arg(0) == "uri_hash":
		a.Set("load_balancing", model.Map{"policy": "maglev", "hash": model.Map{"on": "path"}})
	case d.name == "lb_policy" && d.arg(0) == "header":
		a.Set("load_balancing", model.Map{"policy": "maglev", "hash": model.Map{"on": "header", "name": d.arg(1)}})
	case d.name == "lb_policy" && d.arg(0) == "cookie":
		section(a, "sticky")["cookie"] = cmp.Or(d.arg(1), "lb")
	case healthKeys[d.name] != "":
		section(a, "health_check")["type"] = "http"
		section(a, "health_check")[healthKeys[d.name]] = d.arg(0)
	case isOneOf(d.name, "rewrite method handle_response"):
		return false
	case isOneOf(d.name, `to flush_interval lb_try_duration lb_try_interval lb_retries fail_duration max_fails stream_timeout
		stream_close_delay health_passes health_fails`) || strings.HasPrefix(d.name, "@"):
	default:
		r.Listf(d.at, "the reverse_proxy option %s is not converted", d.name)
	}
	return true
}

var timeoutKeys = map[string]string{"dial_timeout": "connect", "response_header_timeout": "response_header", "read_timeout": "idle"}

func (r *reader) transport(transport *directive, a *model.Action) {
	for _, d := range transport.block {
		if strings.HasPrefix(d.name, "tls") {
			for i := range a.Backends {
				a.Backends[i].SSL = true
			}
		}
		switch {
		case d.name == "tls_insecure_skip_verify":
			section(a, "tls")["insecure_skip_verify"] = true
		case d.name == "tls_server_name" && isHost(strings.ToLower(d.arg(0))):
			section(a, "tls")["server_name"] = d.arg(0)
		case d.name == "tls_trusted_ca_certs" && len(d.args) == 1:
			section(a, "tls")["ca_file"] = d.arg(0)
		case d.name == "versions" && !slices.Contains(d.args, "1.1"):
			a.Set("http2", true)
		case timeoutKeys[d.name] != "" && d.arg(0) == "0":
			section(a, "timeouts")[timeoutKeys[d.name]] = "0s"
		case timeoutKeys[d.name] != "":
			section(a, "timeouts")[timeoutKeys[d.name]] = d.arg(0)
		case !isOneOf(d.name, "tls versions keepalive keepalive_idle_conns read_buffer write_buffer compression write_timeout"):
			r.Listf(d.at, "the transport option %s is not converted", d.name)
		}
	}
}
