package proxy

import "github.com/pyserve/pyserve/node/filter"

// Adapters for the options that are still methods of Exchange.

type requestMethod struct {
	run  func(*Exchange) *filter.Response
	skip func(*Exchange) string
}

func (m requestMethod) FilterRequest(c *filter.Context) *filter.Response {
	return m.run(c.Engine.(*Exchange))
}

func (m requestMethod) SkipReason(c *filter.Context) string {
	if m.skip == nil {
		return ""
	}
	return m.skip(c.Engine.(*Exchange))
}

type responseMethod func(*Exchange, *filter.Response) error

func (m responseMethod) FilterResponse(c *filter.Context, r *filter.Response) error {
	return m(c.Engine.(*Exchange), r)
}

func legacyRequest(used func(*Route) bool, run func(*Exchange) *filter.Response, skip func(*Exchange) string) compileFunc {
	return func(s *routeSpec) (filter.Filter, error) {
		if !used(s.route) {
			return nil, nil
		}
		return requestMethod{run, skip}, nil
	}
}

func legacyResponse(used func(*Route) bool, run responseMethod) compileFunc {
	return func(s *routeSpec) (filter.Filter, error) {
		if !used(s.route) {
			return nil, nil
		}
		return run, nil
	}
}

func (x *Exchange) editResponse(r *filter.Response) error {
	if r.Kind != filter.Proxied && r.Kind != filter.Content {
		return nil
	}
	out, err := x.route.rules.ResponseFields.Apply(r.Header.Buf, 0, &x.variables)
	r.Header.Buf = out
	return err
}
