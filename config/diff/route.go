package diff

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// respondDetails compares the respond option. a is nil for a new route.
func respondDetails(a, b *resourcev1.Route) []string {
	details := policyDetails("respond", a.GetRespond(), b.GetRespond())
	if len(details) == 0 && a.GetRespondVariables() != b.GetRespondVariables() {
		return []string{fmt.Sprintf("respond: variables in the body %v → %v", a.GetRespondVariables(), b.GetRespondVariables())}
	}
	return details
}

// diffRoutes compares routes. It pairs them by name, and the remaining ones by their match.
func diffRoutes(old, new *model.Resources) (changes []Change) {
	newByKey, newNames := model.IndexRoutes(new.Routes)
	previous := make(map[string]*resourcev1.Route, len(old.Routes)) // by new name
	renamed, rematched := map[string]bool{}, map[string]bool{}
	for name, route := range old.Routes {
		key := model.RouteKey(route)
		switch successor := newNames[key]; {
		case new.Routes[name] != nil:
			previous[name], rematched[name] = route, successor != name || route.Tcp != nil
		case successor != "" && old.Routes[successor] == nil:
			previous[successor], renamed[successor] = route, true
		default:
			c := Change{Action: Removed, Kind: model.KindRoute, Name: name}
			if name != key { // otherwise the name shows the match
				c.Details = matchDetails(version{route, old}, version{nil, new})
			}
			changes = append(changes, c)
		}
	}
	moved := movedRegexes(previous, new.Routes)
	for key, name := range newNames {
		a, b := version{previous[name], old}, version{newByKey[key], new}
		c := Change{Action: Changed, Kind: model.KindRoute, Name: name, previous: a.Route}
		switch {
		case a.Route == nil:
			if c.Action = Created; name != key {
				c.Details = matchDetails(a, b)
			}
		case renamed[name]:
			c.Details = []string{"name: " + name} // omit the old name: earlier releases put values in names
		case rematched[name]:
			c.Details = matchDetails(a, b)
			takenOver := a.Tcp == nil && newByKey[model.RouteKey(a.Route)] != nil
			if c.Narrowed = c.Details != nil && !takenOver && !covers(b, a); c.Narrowed {
				c.Details = append(c.Details, "note: no longer matches everything that it matched")
			}
		}
		hiddenA, hiddenB, changed := hideSecrets(a.Route, b.Route, routeTexts, old.Secrets, new.Secrets)
		details := slices.Concat(routeDetails(hiddenA, hiddenB), changed, routePools(old, new, hiddenA, hiddenB))
		details = append(details, mirrorDetails(old, new, a.Route, b.Route)...)
		if moved[name] {
			details = append(details, "order: changed among the regular expressions")
		}
		if c.Details = append(c.Details, shorten(details)...); c.Action == Created || c.Details != nil {
			changes = append(changes, c)
		}
	}
	slices.SortFunc(changes, func(a, b Change) int { return strings.Compare(a.Name, b.Name) })
	return changes
}

func routeDetails(a, b *resourcev1.Route) (details []string) {
	if b.GetTcp() != nil {
		return tcpDetails(a, b)
	}
	for i := range model.RouteOptions {
		o := &model.RouteOptions[i]
		if compare := routeComparers[o.Name]; compare != nil {
			details = append(details, compare(a, b)...)
		} else {
			details = append(details, optionDetails(o, a, b)...)
		}
	}
	return details
}

// movedRegexes returns the regex routes whose relative order changed. Absolute order numbers shift whenever
// an earlier route is added or removed.
func movedRegexes(old, new map[string]*resourcev1.Route) map[string]bool {
	ranked := func(routes map[string]*resourcev1.Route) []string {
		var names []string
		for name, route := range routes {
			if route.Order != 0 && old[name].GetOrder() != 0 && new[name].GetOrder() != 0 {
				names = append(names, name)
			}
		}
		slices.SortFunc(names, func(a, b string) int { return cmp.Compare(routes[a].Order, routes[b].Order) })
		return names
	}
	moved := make(map[string]bool)
	after := ranked(new)
	for i, name := range ranked(old) {
		if after[i] != name {
			moved[name] = true
		}
	}
	return moved
}

// policyDetails compares two messages of one type. Either may be a nil pointer.
func policyDetails(name string, a, b proto.Message) []string {
	from, to := a.ProtoReflect(), b.ProtoReflect()
	isSwitch := name == "cache" || name == "compression" // these can be written as true or false
	switch {
	case !from.IsValid() && !to.IsValid():
		return nil
	case !to.IsValid() && isSwitch:
		return []string{name + ": false"}
	case !to.IsValid():
		return []string{name + ": removed"}
	case !from.IsValid():
		s := section(name, to)
		if s.isDefault && isSwitch {
			s.value = "true"
		}
		return []string{name + ": " + s.value}
	case proto.Equal(a, b):
		return nil
	}
	return compareSections(name, a, b)
}

func compareSections(name string, a, b proto.Message) []string {
	return compare(name+": ", section(name, a.ProtoReflect()), section(name, b.ProtoReflect()))
}

// routeComparers holds the options that need more than a field-by-field comparison. a is nil for a new route.
var routeComparers = map[string]func(a, b *resourcev1.Route) []string{
	"strip_path": func(a, b *resourcev1.Route) []string {
		isRegex := b.GetMatch() == resourcev1.PathMatch_PATH_MATCH_REGEX
		return slices.Concat(detailUnless(!isRegex, a == nil, "strip_path", a.GetStripPath(), b.GetStripPath()),
			detailUnless("", a == nil, "removed prefix", a.GetStripPrefix(), b.GetStripPrefix()),
			detailUnless("", a == nil, "forwarded path", a.GetForwardPath(), b.GetForwardPath()))
	},
	"timeouts": func(a, b *resourcev1.Route) []string {
		return timeoutDetails(a == nil, model.TimeoutsOf(a), model.TimeoutsOf(b))
	},
	"rewrite_redirects": func(a, b *resourcev1.Route) []string {
		return detailUnless(true, a == nil, "rewrite_redirects", !a.GetKeepBackendUrls(), !b.GetKeepBackendUrls())
	},
	"respond": respondDetails,
	"mirror": func(a, b *resourcev1.Route) []string {
		if hasMirrorPools(a, b) {
			return nil // see mirrorDetails
		}
		return policyDetails("mirror", a.GetMirror(), b.GetMirror())
	},
	"error_pages": func(a, b *resourcev1.Route) []string {
		from, to := a.GetErrorPages(), b.GetErrorPages()
		pages := func(p *resourcev1.ErrorPages) string {
			return model.FormatErrorPages(&resourcev1.ErrorPages{Pages: p.GetPages()})
		}
		return append(detailUnless("off", a == nil, "error_pages", pages(from), pages(to)),
			detailUnless(false, a == nil, "error_pages: backend", from.GetBackend(), to.GetBackend())...)
	},
}

// optionDetails compares an option in two routes or pools. a is nil for a new route.
func optionDetails(o *model.Option, a, b proto.Message) []string {
	if !o.IsSet(a) && !o.IsSet(b) {
		return nil
	}
	from, to := a.ProtoReflect(), b.ProtoReflect()
	if isSection(o.Field) {
		return policyDetails(o.Name, from.Get(o.Field).Message().Interface(), to.Get(o.Field).Message().Interface())
	}
	return detail(!from.IsValid(), o.Name, settingOf(from, o.Field).value, settingOf(to, o.Field).value)
}

// timeoutDetails describes the changed timeouts, or the non-default timeouts of a new object.
func timeoutDetails[T interface {
	comparable
	List() []model.Timeout
}](first bool, a, b T) (details []string) {
	if a == b {
		return nil
	}
	after := b.List()
	for i, from := range a.List() {
		switch to := after[i]; {
		case from == to:
		case first:
			details = append(details, "timeouts: "+to.Key+" "+visible.Duration(to.Duration))
		default:
			details = append(details, "timeouts: "+to.Key+" "+visible.Duration(from.Duration)+" → "+visible.Duration(to.Duration))
		}
	}
	return details
}

// routeTexts is like [model.SentTexts], but includes the headers for an auth service. They cannot come
// from files, but may be credentials.
func routeTexts(r *resourcev1.Route) []model.SentText {
	texts := model.SentTexts(r)
	for _, f := range r.GetAuth().GetForward().GetHeaders() {
		texts = append(texts, model.SentText{Key: "auth: forward headers " + f.Name, Text: &f.Value,
			Field: f.Name})
	}
	return texts
}

// hideSecrets redacts two versions of a route or pool and lists the secrets that changed. It also redacts credentials
// and values that are secret in only one version, because apply often runs in CI with widely readable logs. The
// old version, a, may be nil.
func hideSecrets[M proto.Message](a, b M, textsOf func(M) []model.SentText, ofA, ofB model.Secrets) (_, _ M, changed []string) {
	if len(textsOf(a))+len(textsOf(b)) == 0 {
		return a, b, nil
	}
	secret := make(map[string]bool)
	collect := func(m M) map[string][]string {
		texts := make(map[string][]string)
		for _, t := range textsOf(m) {
			texts[t.Key] = append(texts[t.Key], *t.Text)
			secret[t.Key] = secret[t.Key] || ofA[*t.Text] || ofB[*t.Text] || model.IsCredential(t.Field, *t.Text) ||
				t.Key == model.SendKey && model.IsLoginCommand(*t.Text)
		}
		return texts
	}
	before, after := collect(a), collect(b)
	hide := func(m M) M {
		m = proto.CloneOf(m) // preserves nil
		for _, t := range textsOf(m) {
			if secret[t.Key] {
				*t.Text = model.Redacted
			}
		}
		return m
	}
	for _, key := range slices.Sorted(maps.Keys(secret)) {
		if secret[key] && len(before[key]) == len(after[key]) && !slices.Equal(before[key], after[key]) {
			changed = append(changed, key+": "+model.Redacted+" changed")
		}
	}
	return hide(a), hide(b), changed
}
