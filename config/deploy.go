package config

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

func (r *reader) teamName(v value) (string, bool) {
	name, ok := r.Text(v, "a name such as shop")
	if err := model.CheckTeamName(name); ok && err != nil {
		r.Errorf(v, "%v", err)
		return "", false
	}
	return name, ok
}

// mayNameTeam is a pre-check that avoids parsing most configs twice.
var mayNameTeam = regexp.MustCompile(`\bteam["']?\s*:`)

// TeamOf returns the value and line of a config's team key, or "" if the key is missing or invalid. The rest of the
// config may have errors, since its files may exist only in the team's stored config.
func TeamOf(document []byte) (team string, line int) {
	if !mayNameTeam.Match(document) {
		return "", 0
	}
	if tree, _ := Tree(document); tree != nil {
		for name, v := range (value{Node: tree}).Entries() {
			if name.Value == "team" {
				team, _ = newReader(nil, time.Time{}).teamName(v)
				return team, v.Node.Line
			}
		}
	}
	return "", 0
}

// checkTeamKeys reports each setting that a team's config must not contain. subject describes the config.
func (r *reader) checkTeamKeys(top value, subject string) {
	const message = "is reserved for the cluster's config: %s may contain only server.reverse_proxy, " +
		"server.defaults and server.assertions"
	for name, v := range top.Entries() {
		switch key := name.Value; {
		case key == "server":
			for name, v := range v.Entries() {
				allowed := name.Value == "reverse_proxy" || name.Value == "defaults" ||
					name.Value == "assertions"
				if !allowed && serverSection.HasKey(name.Value) {
					r.Errorf(syntax.PlaceOf(name, v.Step), message, subject)
				}
			}
		case key != "cluster" && key != "team" && documentSection.HasKey(key):
			r.Errorf(syntax.PlaceOf(name, v.Step), message, subject)
		}
	}
}

// The remaining functions require a config that [Parse] has accepted.

// CheckTeamKeys returns an error for each setting that a team's config must not contain.
func CheckTeamKeys(document []byte) Problems {
	root, problems := syntax.ParseText(document)
	if problems != nil {
		return problems
	}
	r := newReader(nil, time.Now())
	r.checkTeamKeys(value{Node: syntax.Resolve(root)}, "a team's config")
	return r.Problems()
}

// RoutePositions returns the line and key path of each route in server.reverse_proxy, by name.
func RoutePositions(document []byte, files Files) map[string]Problem {
	positions := map[string]Problem{}
	if v, ok := serverValue(document, "reverse_proxy"); ok {
		set, _ := newReader(files, time.Now()).routes(v)
		for _, g := range set.groups {
			positions[g.name] = Problem{Line: int(g.first.at.Line), Path: g.first.at.Step.String()}
		}
	}
	return positions
}

// DefaultAccess returns the access control settings in server.defaults. It reads them from the config, because
// the resources omit settings that no route inherits.
func DefaultAccess(document []byte, files Files) (*model.DefaultAccess, error) {
	v, ok := serverValue(document, "defaults")
	if !ok {
		return &model.DefaultAccess{}, nil
	}
	r, e := newReader(files, time.Now()), newEntry(v.Where())
	for name, v := range v.Entries() {
		for _, o := range accessFields {
			if o.name == name.Value && !syntax.IsNull(v.Node) {
				e.ownPolicies()
				o.read(r, v, e)
			}
		}
	}
	for _, p := range r.Problems() {
		if !p.Warning {
			return nil, fmt.Errorf("%s: %s", p.Path, p.Message)
		}
	}
	route := &resourcev1.Route{}
	e.store(route.ProtoReflect(), accessFields)
	holder := &model.Resources{Routes: map[string]*resourcev1.Route{"": route}}
	r.addFiles(holder)
	return &model.DefaultAccess{Route: route, Files: holder.Files}, nil
}

// serverValue returns the value of a key in the server section.
func serverValue(document []byte, key string) (value, bool) {
	root, problems := syntax.ParseText(document)
	if problems != nil {
		return value{}, false
	}
	for name, server := range (value{Node: syntax.Resolve(root)}).Entries() {
		if name.Value != "server" || server.Node.Kind != yaml.MappingNode {
			continue
		}
		for name, v := range server.Entries() {
			if name.Value == key && !syntax.IsNull(v.Node) {
				return v, true
			}
		}
	}
	return value{}, false
}

func (r *reader) clusterName(v value) (string, bool) {
	name, ok := r.Text(v, "a name such as production")
	if err := model.CheckClusterName(name); ok && err != nil {
		r.Errorf(v, "%v", err)
		return "", false
	}
	return name, ok
}

// guards returns the settings that protect a cluster from having the wrong config applied: the cluster name, the
// team and max_removed_percent.
func (d *documentSettings) guards() model.Guards {
	g := model.Guards{Cluster: d.cluster.Value, ClusterLine: int(d.cluster.At.Line), Team: d.team.Value,
		TeamLine: int(d.team.At.Line), Strategy: d.server.rollout.Value.strategy.Or("")}
	if limit := d.server.rollout.Value.maxRemovedPercent; limit.IsSet() {
		g.MaxRemovedPercent = &limit.Value
	}
	return g
}

// RemovalLimitOf returns a stored config's server.rollout.max_removed_percent, or nil if unset. Bundles do not
// include this setting.
func RemovalLimitOf(document []byte) (limit *uint32) {
	if bytes.Contains(document, []byte("max_removed_percent")) {
		parseNames(document, func(names *model.Resources) bool {
			limit = names.Guards.MaxRemovedPercent
			return true
		})
	}
	return limit
}

// SyntaxOf returns the newest form in a stored config.
func SyntaxOf(document []byte) (newest model.Syntax) {
	parseNames(document, func(names *model.Resources) bool {
		newest = names.Guards.Syntax
		return true
	})
	return newest
}

// Limits of server.rollout.
const (
	maxWaves = 20
)

// rolloutSettings is the server.rollout section as written.
type rolloutSettings struct {
	strategy, onLittleTraffic option[string]
	waves                     option[[]string]
	maxRemovedPercent         option[uint32]
	maxWait, watch            option[time.Duration]
	hasResource               bool
}

type rolloutDecoder struct{ *syntax.Reader }

var rolloutSection = section[rolloutDecoder, rolloutSettings]{
	Form: "a mapping with strategy",
	Keys: []key[rolloutDecoder, rolloutSettings]{
		{Name: "strategy", Form: "all, waves or safe", Default: "all",
			Doc: "whether nodes switch to a new config all at once or in waves; " +
				"`safe` also refuses predicted harm, and watches the traffic afterwards",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) {
				s.strategy.Take(v, r.AsChoice(model.RolloutAll, model.RolloutWaves, model.RolloutSafe))
				if s.strategy.Or("") == model.RolloutSafe {
					r.Uses(4, "`strategy: safe`")
				}
			}},
		{Name: "watch", Since: 4, Form: "duration, 0s to 1h", Default: "30s",
			Doc:  "how long `safe` watches the traffic after an apply, and rolls back if it is worse; `0s` disables the watch",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) { s.watch.Take(v, r.AsDuration(0, time.Hour)) }},
		{Name: "waves", Form: "list of numbers and percentages", Default: "[1, 10%, 50%, 100%]",
			Doc:  "the cumulative number of nodes with the new config in each wave; the remaining nodes follow the last wave",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) { s.waves.Take(v, r.waves) }},
		{Name: "max_wait", Form: "duration, 10s to 24h", Default: "10m",
			Doc: "the maximum time to wait in each wave for enough traffic to compare nodes; " +
				"`safe` shortens the default to 10s if a watch follows",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) {
				s.maxWait.Take(v, r.AsDuration(10*time.Second, 24*time.Hour))
			}},
		{Name: "on_little_traffic", Form: "continue or stop", Default: "continue",
			Doc: "the action after `max_wait`: continue with the next wave, or stop and roll back all nodes",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) {
				s.onLittleTraffic.Take(v, r.AsChoice(model.OnLittleTrafficContinue, model.OnLittleTrafficStop))
			}},
		{Name: "max_removed_percent", Since: 3, Form: "number, 0 to 100",
			Doc: "the maximum percentage of routes that an apply may remove without `--yes`; " +
				"if the active and new configs differ, the lower value applies",
			Read: func(r rolloutDecoder, v value, s *rolloutSettings) { s.maxRemovedPercent.Take(v, r.AsUint32(0, 100)) }},
	},
}

func (r rolloutDecoder) decode(v value) (s rolloutSettings, ok bool) {
	ok = rolloutSection.ReadValid(r, v, &s)
	// Setting only max_removed_percent does not select a strategy, and must not change the digest.
	s.hasResource = !s.maxRemovedPercent.IsSet() ||
		s.strategy.IsSet() || s.waves.IsSet() || s.maxWait.IsSet() || s.onLittleTraffic.IsSet() || s.watch.IsSet()
	return s, ok
}

// resource returns the rollout resource, or nil for the default.
func (s *rolloutSettings) resource() *resourcev1.Rollout {
	if !s.hasResource {
		return nil
	}
	m := &resourcev1.Rollout{
		Strategy: s.strategy.Or(model.RolloutAll), Waves: s.waves.Or(slices.Clone(model.DefaultWaves)),
		MaxWait:         durationpb.New(s.maxWait.Or(model.DefaultMaxWait)),
		OnLittleTraffic: s.onLittleTraffic.Or(model.OnLittleTrafficContinue),
	}
	if s.watch.IsSet() { // older nodes do not know the field
		m.Watch = durationpb.New(s.watch.Or(0))
	}
	return m
}

func (r rolloutDecoder) waves(v value) ([]string, bool) {
	var sizes []string
	before := r.ErrorCount()
	const form = `a number of nodes such as 1, or a percentage such as "10%"`
	ok := r.List(v, "a list such as [1, 10%, 50%, 100%]", func(item value) {
		text, ok := r.Text(item, form)
		if !ok {
			return
		}
		if _, _, ok := model.ParseWave(text); !ok {
			r.Errorf(item, "%s is not a wave size: expected %s", quote(text), form)
			return
		}
		sizes = append(sizes, text)
	})
	if !ok || r.ErrorCount() != before || r.Recording() {
		return nil, false
	}
	for i := 1; i < len(sizes); i++ {
		smaller, sharedBefore, _ := model.ParseWave(sizes[i-1])
		if next, shared, _ := model.ParseWave(sizes[i]); shared == sharedBefore && next <= smaller {
			r.Errorf(v, "%s follows %s: each wave must be larger than the previous one", sizes[i], sizes[i-1])
			return nil, false
		}
	}
	if len(sizes) > maxWaves {
		r.Errorf(v, "too many waves (limit %d)", maxWaves)
		return nil, false
	}
	if len(sizes) == 0 {
		r.Errorf(v, "empty list: add the wave sizes, or remove the key")
		return nil, false
	}
	return sizes, true
}
