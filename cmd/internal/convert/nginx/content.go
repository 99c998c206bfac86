package nginx

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

// content returns the rules for the access and content phases.
func (r request) content() []model.Rule {
	rules, refusesAll := r.access()
	if refusesAll {
		return rules
	}
	return append(rules, r.handler()...)
}

// clientsOf returns the clients that a list of allow and deny directives denies, and those that it explicitly allows.
// The first match wins.
func (c *converter) clientsOf(list []*directive) (denied, allowed *model.Cond) {
	if known, ok := c.clientLists[first(list)]; ok {
		return known[0], known[1]
	}
	denied, allowed = model.Never(), model.Never()
	for _, d := range list {
		var match *model.Cond
		if network, err := model.ParseNetwork(d.Arg(0)); err == nil {
			match = c.clients(network)
		} else if d.Arg(0) == "unix:" {
			continue
		} else if d.Arg(0) != "all" {
			match = c.Unknown(d.Position, "%s: invalid address", d)
		}
		if d.Name == "deny" {
			denied = model.Or(denied, model.And(match, model.Not(allowed)))
		} else {
			allowed = model.Or(allowed, match)
		}
	}
	allowed = model.And(allowed, model.Not(denied))
	c.clientLists[first(list)] = [2]*model.Cond{denied, allowed}
	return denied, allowed
}

// access converts allow, deny and authentication.
func (r request) access() (rules []model.Rule, refusesAll bool) {
	denied, allowed := r.clientsOf(r.scope.all("allow deny"))
	if d := r.scope.find("auth_request"); d != nil && d.Arg(0) != "off" {
		rules = r.close(d, "use auth.forward with the URL of the authentication service")
	}
	realm, file := r.scope.find("auth_basic"), r.scope.value("auth_basic_user_file")
	hasPassword := realm != nil && realm.Arg(0) != "off"
	var asked *model.Cond // the clients that need a password
	if satisfy := r.scope.find("satisfy"); hasPassword && satisfy != nil && satisfy.Arg(0) == "any" {
		denied, asked = model.Never(), model.Not(allowed)
	}
	rules = append(rules, model.Rule{
		At: r.block.Position, Name: r.routeName(), When: denied, Do: model.Status(http.StatusForbidden),
	})
	switch {
	case denied == nil || !hasPassword:
	case file == "" || strings.Contains(file+realm.Arg(0), "$"):
		rules = append(rules, r.close(realm, "auth.basic requires a fixed users_file and realm")...)
	default:
		auth := model.Map{"basic": model.Map{"users_file": file, "realm": realm.Arg(0)}}
		rules = append(rules, model.Rule{At: realm.Position, When: asked, With: &model.Options{Auth: auth}})
	}
	return rules, denied == nil
}

// own returns the selected block's non-inheritable directive with one of the names, or nil.
func (r request) own(names string) *directive {
	if r.block.Name == "server" {
		return first(r.server.scope.own(names))
	}
	return first((&scope{block: r.block.Block}).own(names))
}

func (r request) pass() *directive { return r.own("proxy_pass grpc_pass") }

// handler converts the content handler.
func (r request) handler() []model.Rule {
	try, pass := r.own("try_files"), r.pass()
	if try != nil && pass != nil {
		return r.close(try, "file existence checks are not supported")
	}
	if pass != nil {
		return r.proxy(pass)
	}
	if try != nil && !strings.HasPrefix(r.block.Arg(0), "@") && r.rewritten == nil {
		name := try.Arg(len(try.Args) - 1)
		all := r.server.scope.own("location")
		i := slices.IndexFunc(all, func(d *directive) bool { return d.Arg(0) == name })
		if i >= 0 && strings.HasPrefix(name, "@") {
			r.Listf(try.Position, "%s: a route cannot have both files and a backend, so all requests go to %s", try, name)
			r.scope = r.server.scope
			return r.enter(locationOf(all[i])).handle()
		}
	}
	if try == nil && r.own(applications) == nil && r.scope.find("root alias") == nil {
		return r.do(model.Status(http.StatusNotFound))
	}
	if r.own(applications) == nil && r.scope.find("root alias") != nil {
		if a := r.files(try); a != nil {
			return r.do(a)
		}
	}
	r.Listf(r.block.Position, "%s is not converted: set files on the route, or forward to a web server", r.block)
	return r.do(model.Status(http.StatusNotImplemented))
}

// lineFold matches a line break within a header value, which clients read as a space (RFC 9112, section 5.2).
var lineFold = regexp.MustCompile(`[ \t]*\n[ \t]+`)

// withHeaders adds the headers of expires and add_header directives to an action.
func (r request) withHeaders(a *model.Action) *model.Action {
	r.groups = nil
	isError := a.Respond != nil && !slices.Contains([]int{200, 201, 204, 206, 304}, a.Respond.Status)
	if !isError {
		r.expires(a)
	}

	for _, d := range r.scope.all("add_header") {
		name, always := d.Arg(0), d.Arg(2) == "always"
		value, missing := r.template(lineFold.ReplaceAllString(d.Arg(1), " "))
		switch {
		case isError && !always:
		case missing != "":
			r.Listf(d.Position, "add_header %s: %s is not supported", name, missing)
		case value == "":
		case a.Respond != nil && strings.EqualFold(name, "Content-Type"):
			a.Respond.ContentType = d.Arg(1)
		default:
			if a.Backends != nil && !always && model.OneOf(strings.ToLower(name), "cache-control expires") {
				r.Listf(d.Position, "%s: nodes also add this header to backend error responses", d)
			}
			a.Response = append(a.Response, model.HeaderEdit{Op: model.Add, Name: name, Value: value})
		}
	}
	return a
}
