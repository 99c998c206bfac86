package nginx

import (
	"maps"
	"net/http"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

// scriptDirectives lists the rewrite module's directives, which run in file order before any access check.
const scriptDirectives = "set if return rewrite break"

// script returns the rules for a block's rewrite module directives. The next callback returns the rules that
// apply after those directives.
func (r request) script(block []*directive, next func(request) []model.Rule) []model.Rule {
	rules, ended := r.steps(block, next, true)
	if ended {
		return rules
	}
	return append(rules, next(r)...)
}

// steps converts the rewrite module's directives in block, and reports whether they stop the processing of later
// rewrite directives for every request.
func (r *request) steps(block []*directive, next func(request) []model.Rule, outermost bool) (rules []model.Rule, ended bool) {
	block = slices.DeleteFunc(slices.Clone(block), func(d *directive) bool { return !model.OneOf(d.Name, scriptDirectives) })
	for i, d := range block {
		switch d.Name {
		case "set":
			if model.OneOf(d.Arg(0), "$args $query_string") {
				return append(rules, r.Close(d.Position, "set %s: use rewrite.query", d.Arg(0))), true
			}
			value := r.substitute(d.Arg(1))
			if r.assign(d.Arg(0), &value); numberedVariable.MatchString(value) { // groups can change before the variable is used
				r.assign(d.Arg(0), nil)
			}
		case "return":
			return append(rules, r.returned(d)...), true
		case "break":
			return append(rules, next(*r)...), true
		case "if":
			rules = append(rules, r.ifBlock(d, next))
		case "rewrite":
			rule := r.rewrite(d, next, outermost && i == len(block)-1)
			if rules = append(rules, rule); rule.When == nil {
				return rules, true
			}
			r.groups = nil
		}
	}
	return rules, false
}

func (r *request) assign(variable string, value *string) {
	all := map[string]*string{}
	maps.Copy(all, r.variables)
	all[variableName(variable)] = value
	r.variables = all
}

func (r *request) ifBlock(d *directive, next func(request) []model.Rule) model.Rule {
	when := r.condition(d)
	inner := *r
	if r.block.Name != "server" { // an if block is a scope only within a location
		inner.scope = r.scope.inner(d)
	}
	block, ended := inner.steps(d.Block, next, false)
	closing := r.unsupported(d.Block)
	for _, own := range d.Block {
		switch {
		case ended:
		case own.Name == "set":
			r.assign(own.Arg(0), nil)
		case own.Name == "rewrite":
			r.groups = nil
		case own.Name == "add_header" || own.Name == "expires":
			r.Listf(own.Position, "%s: conditional headers are not converted: use cors, or a route with this condition", own)
		}
		if model.OneOf(own.Name, "proxy_pass grpc_pass if "+applications) {
			closing = append(closing, r.close(own, "not supported within if: use a route with this condition")...)
		}
	}
	return model.Rule{At: d.Position, When: when, Block: append(closing, block...)}
}

// returned converts a return directive.
func (r request) returned(d *directive) []model.Rule {
	status, err := strconv.Atoi(d.Arg(0))
	text := d.Arg(1)
	if err != nil {
		status, text = http.StatusFound, d.Arg(0)
	}
	switch {
	case status == 444: // nginx closes the connection
		return r.do(model.Status(http.StatusForbidden))
	case model.OneOf(strconv.Itoa(status), "301 302 303 307 308"):
		return r.redirect(d, text, status, false)
	case status == http.StatusNoContent || status == http.StatusNotModified:
		text = ""
	}
	r.groups = nil
	body, missing := r.template(text)
	if missing != "" {
		r.Listf(d.Position, "%s: %s is not supported, so the body is empty", d, missing)
	}
	respond := &model.Respond{Status: status, Body: body, ContentType: r.scope.value("default_type")}
	return r.do(r.withHeaders(&model.Action{Respond: respond}))
}

// redirect converts a redirect. appendQuery is set if nginx appends the request's query.
func (r request) redirect(d *directive, target string, status int, appendQuery bool) []model.Rule {
	template, missing := r.template(target)
	if missing != "" {
		return r.close(d, missing+" is not supported")
	}
	to, redirect := string(template), &model.Redirect{Status: status}
	if r.groups != nil && model.OneOf(r.groups.text, "^/(.*)$ ^/(.*) /(.*)") {
		to = strings.ReplaceAll(to, "/{1}", "{path}")
	} else if r.groups != nil && model.OneOf(r.groups.text, "^(.*)$ ^(.*) (.*) ^(/.*)$") {
		to = strings.ReplaceAll(to, "{1}", "{path}")
	}
	if groupReference.MatchString(to) {
		redirect.Groups = r.groups.Pattern
	}
	rest, endsWithQuery := strings.CutSuffix(to, "?{query}")
	switch {
	case appendQuery && endsWithQuery:
		r.Listf(d.Position, `%s: nginx appends the query twice, but nodes append it once`, d)
	case appendQuery && strings.Contains(to, "?"):
		r.Listf(d.Position, `%s: the target ends with "&" for requests without a query`, d)
		to += "&{query}"
	case !appendQuery && !strings.ContainsAny(to, "?#") && !strings.Contains(to, "{query}"):
		to += "?"
	}
	if endsWithQuery && !strings.ContainsAny(rest, "?#") {
		to = rest
	}
	redirect.To = model.Template(to)
	return r.do(r.withHeaders(&model.Action{Redirect: redirect}))
}

// rewrite converts a rewrite directive. isLast is set if no other rewrite directive follows.
func (r request) rewrite(d *directive, next func(request) []model.Rule, isLast bool) model.Rule {
	rule := model.Rule{At: d.Position}
	rule.When, r.groups = r.pathRegex(d, d.Arg(0), false)
	target, flag := d.Arg(1), d.Arg(2)
	absolute := strings.HasPrefix(target, "http://") || strings.HasPrefix(target, "https://") ||
		strings.HasPrefix(target, "$scheme")
	switch {
	case flag == "permanent" || flag == "redirect" || absolute:
		status := http.StatusFound
		if flag == "permanent" {
			status = http.StatusMovedPermanently
		}
		target, dropsQuery := strings.CutSuffix(target, "?")
		rule.Block = r.redirect(d, target, status, !dropsQuery)
		return rule
	case flag != "break" || r.block.Name == "server":
		rule.Block = r.close(d, "nodes do not re-route after a rewrite: add a route with rewrite")
		return rule
	}
	to, missing := r.template(target)
	if missing != "" || r.groups == nil || strings.Contains(string(to), "?") {
		rule.Block = r.close(d, "only path rewrites are converted: use rewrite and rewrite.query")
		return rule
	}
	r.rewritten = &model.Rewrite{Regex: r.groups.Whole(), To: to}
	// A route's rewrite ignores non-matching paths, so a single route suffices if those paths are forwarded
	// unchanged.
	if pass := r.pass(); isLast && pass != nil && plainUpstream.MatchString(pass.Arg(0)) {
		rule.When = nil
	}
	rule.Block = next(r)
	return rule
}

var (
	plainUpstream = regexp.MustCompile(`^\w+://[^/$]*$`)
	methodList    = regexp.MustCompile(`^\^\(?(?:\?:)?([A-Z]+(?:\|[A-Z]+)*\)|[A-Z]+)\$$`)
	// hostList matches a regex that is an anchored alternation of literal host names.
	hostList = regexp.MustCompile(`^\^(?:\((?:\?:)?((?:[\w|-]|\\\.)+)\)|((?:[\w-]|\\\.)+))\$$`)
	// pathOnly matches a $request_uri regex that cannot match the query.
	pathOnly = regexp.MustCompile(`^\^(?:[\w/-]|\\[./]|\([\w/|-]+\))+$`)
)

// condition converts the condition of an if block.
func (r *request) condition(d *directive) *model.Cond {
	args := slices.Clone(d.Args)
	if last := len(args) - 1; last >= 0 {
		args[0] = strings.TrimPrefix(args[0], "(")
		if args[last] = strings.TrimSuffix(args[last], ")"); args[last] == "" {
			args = args[:last]
		}
	}
	if len(args) > 0 && args[0] == "" {
		args = args[1:]
	}
	switch {
	case len(args) == 1: // true unless empty or "0"
		return model.Not(model.Or(r.compare(d, args[0], "=", ""), r.compare(d, args[0], "=", "0")))
	case len(args) != 3 || !model.OneOf(args[1], "= != ~ ~* !~ !~*"):
		return r.Unknown(d.Position, "%s: unsupported condition", d)
	}
	operator, negated := strings.CutPrefix(args[1], "!")
	cond := r.compare(d, args[0], operator, args[2])
	if negated {
		return model.Not(cond)
	}
	return cond
}

// compare returns the condition that a variable equals a value (operator =) or matches a regex (~ and ~*).
func (r *request) compare(d *directive, variable, operator, value string) *model.Cond {
	const unsupported = "if: unsupported condition on %s" // omits the value, which may be a secret
	isRegex, regex := operator != "=", value
	if isRegex {
		r.groups = nil
	} else {
		value = r.substitute(value)
		regex = "^" + regexp.QuoteMeta(value) + "$"
	}
	if operator == "~*" {
		regex = "(?i)" + regex
	}
	name := variableName(variable)
	if isRegex && (name == "uri" || name == "document_uri") {
		cond, _ := r.pathRegex(d, value, operator == "~*")
		return cond
	}
	e, err := regexp.Compile(regex)
	if err != nil || !isRegex && strings.Contains(value, "$") {
		return r.Unknown(d.Position, unsupported, variable)
	}
	if assigned, ok := r.variables[name]; ok {
		switch {
		case assigned == nil || strings.Contains(*assigned, "$"):
			return r.Unknown(d.Position, unsupported, variable)
		case e.MatchString(*assigned):
			return nil
		}
		return model.Never()
	}
	switch header, isHeader := strings.CutPrefix(name, "http_"); {
	case name == "scheme" || name == "https" || name == "server_port":
		return r.socketsWhere(r.server, func(s model.Socket) bool {
			values := map[string]string{"scheme": "http", "server_port": strconv.Itoa(s.Port)}
			if r.IsTLS(s) {
				values["scheme"], values["https"] = "https", "on"
			}
			return e.MatchString(values[name])
		})
	case name == "request_method" && !isRegex:
		return model.Methods(value)
	case name == "request_method" && methodList.MatchString(value):
		return model.Methods(strings.Split(strings.TrimSuffix(methodList.FindStringSubmatch(value)[1], ")"), "|")...)
	case name == "host" && !isRegex:
		if value == "" || value != strings.ToLower(value) || strings.ContainsAny(value, "*:, |") {
			return model.Never()
		}
		return model.Hosts(value)
	case name == "host" && hostList.MatchString(value):
		m := hostList.FindStringSubmatch(value)
		hosts := strings.Split(strings.ToLower(strings.ReplaceAll(m[1]+m[2], `\`, "")), "|")
		return model.Hosts(slices.DeleteFunc(hosts, func(host string) bool { return host == "" || !e.MatchString(host) })...)
	case name == "uri" || name == "document_uri":
		return model.Path(model.Decoded.Exact(value))
	case name == "request_uri" && isRegex && pathOnly.MatchString(value):
		if p, err := model.Raw.Regex(regex); err == nil {
			return model.Path(p)
		}
	case model.OneOf(name, "host http_host request_uri"):
		return r.UnknownURL(d.Position, unsupported, variable)
	case name == "remote_addr" && !isRegex:
		if ip, err := netip.ParseAddr(value); err == nil {
			return r.clients(netip.PrefixFrom(ip, ip.BitLen()))
		}
	case isHeader:
		header = strings.ReplaceAll(header, "_", "-")
		p := model.Exact(value)
		if isRegex {
			p, _ = model.Regex(regex) // cannot fail: compiled above
		}
		if e.MatchString("") { // a missing header is empty
			return model.Or(model.Not(model.Header(header, nil)), model.Header(header, p))
		}
		return model.Header(header, p)
	}
	return r.Unknown(d.Position, unsupported, variable)
}

func (c *converter) clients(network netip.Prefix) *model.Cond {
	if c.realIP != nil {
		return c.unknownClient()
	}
	return model.Clients(network)
}
