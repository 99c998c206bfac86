package opens

import (
	"net/http"
	"regexp"
	"slices"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxRouterSteps limits the rules that a Router considers in total, because a config may have 100,000
// regexes.
const maxRouterSteps = 2_000_000

// A Router predicts which route of a config serves a GET request. It is not safe for concurrent use.
type Router struct {
	table     *table
	listeners map[string]*listener
	regexes   map[string]*regexp.Regexp
	steps     int
}

// NewRouter returns a Router for a valid config.
func NewRouter(config *model.Resources) *Router {
	return &Router{
		table:     newTable(config, func(*resourcev1.Route) bool { return true }),
		listeners: map[string]*listener{}, regexes: map[string]*regexp.Regexp{},
	}
}

// Lookup returns the first route that may serve a request, or "". certain is false if that depends on
// the request's headers, query or client, or if the Router has exceeded its budget.
func (r *Router) Lookup(listener, host, path string) (route string, certain bool) {
	if r.steps > maxRouterSteps {
		return "", false
	}
	if r.listeners[listener] == nil {
		r.listeners[listener] = r.table.listener(listener)
	}

	matching := r.table.matching(cell{host: host, path: path})
	r.steps += 1 + 10*len(matching)
	for _, rule := range r.listeners[listener].candidates(matching) {
		c := model.ConditionsOf(rule.Route)
		pathRegex, headers := model.CutPathRegex(c.Headers)
		if len(c.Methods) > 0 && !slices.Contains(c.Methods, http.MethodGet) ||
			!r.Regexp(pathRegex).MatchString(path) ||
			rule.GetMatch() == matchRegex && !r.Regexp(rule.GetPath()).MatchString(path) {
			continue
		}
		c.Methods, c.Headers = nil, headers
		return rule.name, c.Count() == 0
	}
	return "", true
}

// Regexp returns the compiled regex of one of the config's routes.
func (r *Router) Regexp(path string) *regexp.Regexp {
	if r.regexes[path] == nil {
		r.regexes[path] = regexp.MustCompile(path)
	}
	return r.regexes[path]
}
