package teams

import (
	"maps"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Config is the config of one owner: a team, or the cluster itself. It is immutable once it is part of a State.
type Config struct {
	// Team is the name of the owning team, or empty for the cluster's config.
	Team      string
	Document  []byte
	Resources *model.Resources
	// Parent is the last revision before this config became active, or zero.
	Parent uint64
	// DefaultAccess holds the access control options of the cluster's server.defaults, which also protect the
	// teams' routes. It is nil in a team's config, and until the defaults have been read. Join requires it in
	// the cluster's config.
	DefaultAccess *model.DefaultAccess
}

// regexOrderOffset is added to the order of a team's regex routes, so that they rank after the cluster's regex
// routes.
const regexOrderOffset = 1 << 20

// NewConfig returns a team's config. It takes only the assertions and routes from parsed, with the
// pools, files and texts that they use, and qualifies the names of routes, pools and services.
func NewConfig(team string, document []byte, parsed *model.Resources) *Config {
	r := &model.Resources{
		Routes:  make(map[string]*resourcev1.Route, len(parsed.Routes)),
		Pools:   make(map[string]*resourcev1.Pool, len(parsed.Pools)),
		Secrets: parsed.Secrets, Assertions: parsed.Assertions,
		Guards: model.Guards{
			Cluster: parsed.Guards.Cluster, ClusterLine: parsed.Guards.ClusterLine, Syntax: parsed.Guards.Syntax,
		},
	}
	for name, route := range parsed.Routes {
		route = proto.CloneOf(route)
		for _, pool := range poolNames(route) {
			*pool = Qualify(team, *pool)
		}
		if route.Order != 0 {
			route.Order += regexOrderOffset
		}
		r.Routes[Qualify(team, name)] = route
	}
	for name, pool := range parsed.Pools {
		pool = proto.CloneOf(pool)
		for _, b := range pool.GetBackends() {
			if b.Service != "" {
				b.Service = Qualify(team, strings.TrimPrefix(b.Service, team+"/"))
			}
		}
		r.Pools[Qualify(team, name)] = pool
	}
	takeReferenced(r, parsed)
	return &Config{Team: team, Document: document, Resources: r}
}

// poolNames returns pointers to the route's fields that hold pool names.
func poolNames(route *resourcev1.Route) (names []*string) {
	if len(route.Split) == 0 {
		names = append(names, &route.Pool)
	}
	for _, part := range route.Split {
		names = append(names, &part.Pool)
	}
	for _, mirror := range route.GetMirror().GetTargets() {
		names = append(names, &mirror.Pool)
	}
	return names
}

// takeReferenced replaces r's files and texts with the entries of from that are referenced by r's routes and
// listener. Files and texts are keyed by hash, so two owners share an item only if both supplied its content.
func takeReferenced(r, from *model.Resources) {
	files, texts := map[string][]byte{}, map[string]*resourcev1.Text{}
	addPages := func(pages []*resourcev1.ErrorPage) {
		for _, page := range pages {
			if text, ok := from.Texts[page.GetText()]; ok {
				texts[page.GetText()] = text
			}
		}
	}
	addPages(r.Listener.GetErrorPages())
	for _, route := range r.Routes {
		addPages(route.GetErrorPages().GetPages())
		for _, name := range model.FilesOf(route) {
			if file, ok := from.Files[name]; ok {
				files[name] = file
			}
		}
	}
	r.Files, r.Texts = files, texts
}

// State holds the configs that make up a revision, by team. The cluster's config has the key "". A State is immutable.
type State map[string]*Config

// With returns a copy of s in which c replaces its owner's config.
func (s State) With(c *Config) State {
	next := make(State, len(s)+1)
	maps.Copy(next, s)
	next[c.Team] = c
	return next
}

// Without returns a copy of s without a team's config.
func (s State) Without(team string) State {
	next := maps.Clone(s)
	delete(next, team)
	return next
}

// HasTeams reports whether any team has a config.
func (s State) HasTeams() bool { return len(s) > 1 || len(s) == 1 && s[""] == nil }

// Resources returns an owner's resources, which are empty if it has no config.
func (s State) Resources(team string) *model.Resources {
	if c := s[team]; c != nil {
		return c.Resources
	}
	return &model.Resources{}
}

// Owner returns the team that owns a route or pool, or "".
func (s State) Owner(name string) string {
	if team, _, ok := strings.Cut(name, "/"); ok && s[team] != nil {
		return team
	}
	return ""
}
