package proxy

import (
	"net/http"

	"github.com/pyserve/pyserve/node/filter/cors"
	"github.com/pyserve/pyserve/node/proxy/route"
)

// respondToPreflight responds to a browser that asks whether a page of another site may send a request. Other requests continue.
func (x *Exchange) respondToPreflight() *Failure {
	if cors.Announced(&x.Request) == nil {
		return nil
	}
	fields, allowed := x.route.cors.AppendPreflight(x.appendHSTS(x.out[:0]), &x.Request)
	if x.out = fields; !allowed {
		return refused(http.StatusForbidden, "Pages of this origin cannot use this URL.", nil)
	}
	if err := x.downstream.SendOwn(http.StatusNoContent, x.out, nil); err != nil {
		return &Failure{Class: ClassClient, Err: err}
	}
	return nil
}

// find looks up the route of a request. method is the one that a preflight announces, or nil: a preflight belongs to the route of the request that it
// announces, since a route for PUT does not match OPTIONS.
func (t *Table) find(host, path []byte, r route.Request, method []byte) (*Route, bool, error) {
	if method != nil {
		found, ok, err := t.Routes.Lookup(host, path, announced{r, method})
		if err != nil || ok && found.cors != nil {
			return found, ok, err
		}
	}
	return t.Routes.Lookup(host, path, r)
}

// compared returns the request that the conditions of the route were compared with.
func (x *Exchange) compared() route.Request {
	if method := cors.Announced(&x.Request); method != nil && x.route != nil && x.route.cors != nil {
		return announced{&x.Request, method}
	}
	return &x.Request
}

// announced is the request that a preflight is for, as far as the preflight describes it.
type announced struct {
	route.Request
	method []byte
}

func (a announced) MethodName() []byte { return a.method }
