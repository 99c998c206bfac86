package teams

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// A revision with teams or assertions stores a header and a JoinedConfig instead of a config file.
// No valid config starts with the header.
const (
	headerPrefix = "\x00pyserve teams "
	header       = headerPrefix + "1\n"
)

// IsJoined reports whether a revision's document holds team configs.
func IsJoined(document []byte) bool { return bytes.HasPrefix(document, []byte(headerPrefix)) }

// Document returns the serialized config to store alongside joined, the result of Join, so that [Split] can
// recover s. Without teams and without DefaultAccess, it returns the cluster's config file; a config
// with assertions must have DefaultAccess.
func (s State) Document(joined *model.Resources) ([]byte, error) {
	if !s.HasTeams() && s[""].DefaultAccess == nil {
		return s[""].Document, nil
	}
	m := &storev1.JoinedConfig{
		Routes: map[string]*resourcev1.Route{}, Pools: map[string]*resourcev1.Pool{},
		DefaultAccess: s[""].DefaultAccess.Route, DefaultFiles: s[""].DefaultAccess.Files,
	}
	for _, team := range slices.Sorted(maps.Keys(s)) {
		c := s[team]
		m.Configs = append(m.Configs, &storev1.OwnedConfig{
			Team: team, Document: c.Document, Parent: c.Parent, Assertions: c.Resources.Assertions,
		})
		addChanged(m.Routes, c.Resources.Routes, joined.Routes)
		addChanged(m.Pools, c.Resources.Pools, joined.Pools)
	}
	for name, route := range joined.Routes {
		if s.Resources(s.Owner(name)).Routes[name] == nil {
			m.DerivedRoutes = append(m.DerivedRoutes, name)
			for _, pool := range poolNames(route) {
				m.DerivedPools = append(m.DerivedPools, *pool)
			}
		}
	}
	slices.Sort(m.DerivedRoutes)
	slices.Sort(m.DerivedPools)
	return proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte(header), m)
}

// addChanged copies the entries of written that Join replaced or removed into the map to. written holds an
// owner's original resources.
func addChanged[M comparable](to, written, joined map[string]M) {
	for name, m := range written {
		if joined[name] != m {
			to[name] = m
		}
	}
}

// Split recovers the configs of a revision from its stored document and its decoded bundle. It also sets the
// Secrets, Guards and Assertions fields of decoded. parent is the revision's parent.
func Split(document []byte, decoded *model.Resources, parent uint64) (State, error) {
	if !IsJoined(document) {
		decoded.Secrets = config.SecretsOf(document, decoded)
		decoded.Guards.MaxRemovedPercent = config.RemovalLimitOf(document)
		return State{"": {Document: document, Resources: decoded, Parent: parent}}, nil
	}
	body, ok := bytes.CutPrefix(document, []byte(header))
	if !ok {
		return nil, fmt.Errorf("team configs use a newer format, %w", model.ErrNewerVersion)
	}
	m := &storev1.JoinedConfig{}
	if err := proto.Unmarshal(body, m); err != nil {
		return nil, fmt.Errorf("decode team configs: %w", err)
	}
	s := State{}
	for _, c := range m.GetConfigs() {
		r := &model.Resources{Assertions: c.GetAssertions()}
		if c.GetTeam() == "" {
			decoded.Assertions = c.GetAssertions()
			decoded.Guards.MaxRemovedPercent = config.RemovalLimitOf(c.GetDocument())
			*r = *decoded
		}
		r.Routes, r.Pools = map[string]*resourcev1.Route{}, map[string]*resourcev1.Pool{}
		s[c.GetTeam()] = &Config{Team: c.GetTeam(), Document: c.GetDocument(), Resources: r, Parent: c.GetParent()}
	}
	if s[""] == nil {
		return nil, errors.New("revision has no cluster config")
	}
	s[""].DefaultAccess = &model.DefaultAccess{Route: m.GetDefaultAccess(), Files: m.GetDefaultFiles()}
	for name, route := range restored(decoded.Routes, m.GetRoutes(), m.GetDerivedRoutes()) {
		s[s.Owner(name)].Resources.Routes[name] = route
	}
	for name, pool := range restored(decoded.Pools, m.GetPools(), m.GetDerivedPools()) {
		s[s.Owner(name)].Resources.Pools[name] = pool
	}
	decoded.Secrets = model.Secrets{}
	for _, c := range s {
		takeReferenced(c.Resources, decoded)
		c.Resources.Secrets = config.SecretsOf(c.Document, c.Resources)
		maps.Copy(decoded.Secrets, c.Resources.Secrets)
	}
	return s, nil
}

func restored[M any](joined, written map[string]M, derived []string) map[string]M {
	out := cloned(joined)
	for _, name := range derived {
		delete(out, name)
	}
	maps.Copy(out, written)
	return out
}
