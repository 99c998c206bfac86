package diff

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// version is a route in one config. The route is nil if the config lacks it.
type version struct {
	*resourcev1.Route
	config *model.Resources
}

// matchDetails compares what two versions of a route match. If one is absent, it describes the other.
func matchDetails(a, b version) (details []string) {
	first := a.Route == nil || b.Route == nil
	if b.Route == nil {
		a, b = b, a
	}
	set := func(key, empty string, from, to []string) []string {
		if len(from) > 0 && len(to) > 0 {
			return shorten(setDetails(key, from, to))
		}
		text := func(items []string) string {
			if len(items) == 0 {
				return empty
			}
			return list(shorten(items))
		}
		return detailUnless(empty, first, key, text(from), text(to))
	}
	details = slices.Concat(
		set("hosts", "any", a.GetHosts(), b.GetHosts()),
		detailUnless("none", first, "path", a.path(), b.path()),
		detailUnless("prefix", first, "match", a.match(), b.match()),
		detailUnless("none", first, "path_regex", a.pathRegex(), b.pathRegex()),
		set("methods", "any", a.GetMethods(), b.GetMethods()),
		conditionDetails(first, a, b),
		set("clients", "any", a.GetClients(), b.GetClients()),
		detailUnless(0, first, "priority", a.GetPriority(), b.GetPriority()),
		detailUnless(0, first, "order", a.GetRank(), b.GetRank()),
		set("listeners", "default", a.httpListeners(), b.httpListeners()),
		set("sni", "any", a.GetTcp().GetSni(), b.GetTcp().GetSni()))
	keyA, from := a.tcpListener()
	keyB, to := b.tcpListener()
	return append(detailUnless("none", first, cmp.Or(keyB, keyA), from, to), details...)
}

func (v version) path() string {
	if v.GetPath() == "" {
		return "none"
	}
	return quote(v.GetPath())
}

func (v version) pathRegex() string {
	if regex, _ := model.CutPathRegex(v.GetHeaders()); regex != "" {
		return quote(regex)
	}
	return "none"
}

func (v version) match() string {
	match := max(v.GetMatch(), resourcev1.PathMatch_PATH_MATCH_PREFIX) // a TCP route has none
	return model.FormatEnum(match.Descriptor(), match.Number())
}

func (v version) httpListeners() (names []string) {
	if v.GetTcp() == nil {
		for _, name := range v.GetListeners() {
			names = append(names, model.ListenerDisplayName(name))
		}
	}
	return names
}

// tcpListener returns the config key that selects a TCP route's listener, and its value. The key is empty for an
// HTTP route.
func (v version) tcpListener() (key, value string) {
	if v.GetTcp() == nil {
		return "", "none"
	}
	name := v.GetListeners()[0]
	if l := v.config.FurtherListeners[name]; l.GetTcp() {
		return "listen", model.ListenAddress(l)
	}
	return "listener", model.ListenerDisplayName(name)
}

// Conditions cannot be read from secret files, so a credential is recognized by its name or form.
var (
	credentialName = regexp.MustCompile(`(?i)auth|bypass|credential|jwt|key|pass|session|\bsig(nature)?\b|\bcode\b`)
	tokenText      = regexp.MustCompile(`[\w+/=-]{20}`)
)

// conditionDetails compares header and query conditions. It redacts the values that may be credentials, in both
// versions, so that a mistyped name does not reveal one.
func conditionDetails(first bool, a, b version) (details []string) {
	all := slices.Concat(a.GetHeaders(), a.GetQuery(), b.GetHeaders(), b.GetQuery())
	secretNames, secretValues := map[string]bool{}, map[string]bool{}
	for _, c := range all {
		value := c.GetExact() + c.GetRegex()
		if value != "" && (model.CredentialName.MatchString(c.Name) || credentialName.MatchString(c.Name) ||
			a.config.Secrets[model.EscapeTemplate(value)] || b.config.Secrets[model.EscapeTemplate(value)] ||
			strings.ContainsAny(tokenText.FindString(value), "0123456789")) {
			secretNames[c.Name], secretValues[value] = true, true
		}
	}
	describe := func(key string, conditions []*resourcev1.FieldMatch) setting {
		hidden := &resourcev1.Route{}
		for _, c := range conditions {
			if value := c.GetExact() + c.GetRegex(); value != "" && (secretNames[c.Name] || secretValues[value]) {
				c = &resourcev1.FieldMatch{Name: c.Name, Condition: &resourcev1.FieldMatch_Exact{Exact: model.Redacted}}
			}
			hidden.Headers = append(hidden.Headers, c)
		}
		m := hidden.ProtoReflect()
		return mapping(key, m.Get(m.Descriptor().Fields().ByName("headers")).List())
	}
	add := func(key string, from, to []*resourcev1.FieldMatch) {
		if len(from)+len(to) == 0 {
			return
		}
		before, after := describe(key, from), describe(key, to)
		if first {
			details = append(details, key+": "+after.value)
			return
		}
		details = append(details, compare(key+": ", before, after)...)
		for i, c := range to {
			j := slices.IndexFunc(from, func(was *resourcev1.FieldMatch) bool { return was.Name == c.Name })
			if j >= 0 && before.children[j].value == after.children[i].value && !proto.Equal(from[j], c) {
				details = append(details, key+": "+after.children[i].key+" "+model.Redacted+" changed")
			}
		}
	}
	_, oldHeaders := model.CutPathRegex(a.GetHeaders())
	_, newHeaders := model.CutPathRegex(b.GetHeaders())
	add("headers", oldHeaders, newHeaders)
	add("query", a.GetQuery(), b.GetQuery())
	return details
}
