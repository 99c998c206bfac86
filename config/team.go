package config

import (
	"fmt"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// The functions in this file require a config that [Parse] has accepted.

// CheckTeamKeys returns an error for each setting that a team's config must not contain.
func CheckTeamKeys(document []byte) Problems {
	const message = "is reserved for the cluster's config: a team's config may contain only server.reverse_proxy and " +
		"server.defaults"
	r := newReader(nil, time.Now())
	root, problems := syntax.ParseText(document)
	if problems != nil {
		return problems
	}
	for name, v := range (value{Node: syntax.Resolve(root)}).Entries() {
		switch key := name.Value; {
		case key == "server":
			for name, v := range v.Entries() {
				if name.Value != "reverse_proxy" && name.Value != "defaults" {
					r.Errorf(syntax.PlaceOf(name, v.Step), message)
				}
			}
		case key != "cluster" && key != "variables" && !strings.HasPrefix(key, documentSection.AnchorPrefix):
			r.Errorf(syntax.PlaceOf(name, v.Step), message)
		}
	}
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
		for i := range routeOptions {
			if o := &routeOptions[i]; o.name == name.Value && (o.name == "auth" || o.name == "ip") && !syntax.IsNull(v.Node) {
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
	route := &resourcev1.Route{Auth: e.auth.Value, Ip: e.ip.Value}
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
