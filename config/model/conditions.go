package model

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"

	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Conditions are a route's requirements other than host and path. A request must meet all of them, and the
// zero value matches every request. They are read-only.
type Conditions struct {
	Methods        []string
	Headers, Query []*resourcev1.FieldMatch
	Clients        []string // CIDR networks
	// Priority and Order do not restrict requests and are ignored by Count, but they are part of a route's identity.
	Priority, Order int32
}

// PathCondition is the name of the header condition that holds path_regex. No header has this name.
const PathCondition = ":path"

// CutPathRegex separates path_regex, or "", from the conditions on real headers.
func CutPathRegex(headers []*resourcev1.FieldMatch) (regex string, others []*resourcev1.FieldMatch) {
	for i, m := range headers {
		if m.GetName() == PathCondition {
			return m.GetRegex(), slices.Concat(headers[:i], headers[i+1:])
		}
	}
	return "", headers
}

// ConditionsOf returns a route's conditions without copying its slices.
func ConditionsOf(r *resourcev1.Route) Conditions {
	return Conditions{
		Methods: r.GetMethods(), Headers: r.GetHeaders(), Query: r.GetQuery(), Clients: r.GetClients(),
		Priority: r.GetPriority(), Order: r.GetRank(),
	}
}

// Count returns the number of conditions. The method list and the client list count as one each.
func (c Conditions) Count() int {
	return len(c.Headers) + len(c.Query) + min(len(c.Methods), 1) + min(len(c.Clients), 1)
}

// String formats the conditions unambiguously, as in `GET,POST x-version="2" ?beta="1"`. Values may be
// secret, so use [Conditions.Redacted] for display.
func (c Conditions) String() string { return strings.Join(c.texts(strconv.Quote), " ") }

// Redacted returns each condition with a short hash in place of its value, such as `x-version=#d4735e3a`.
// A hash also replaces the end of a long client list.
func (c Conditions) Redacted() []string {
	const shown = 3
	if len(c.Clients) > shown {
		c.Clients = append(c.Clients[:shown:shown], ShortHash(strings.Join(c.Clients[shown:], ",")))
	}
	return c.texts(ShortHash)
}

func ShortHash(value string) string {
	sum := sha256.Sum256([]byte(value))
	return "#" + hex.EncodeToString(sum[:4])
}

func (c Conditions) texts(value func(string) string) []string {
	if c.Count() == 0 && c.Priority == 0 && c.Order == 0 {
		return nil
	}
	out := make([]string, 0, c.Count())
	if len(c.Methods) > 0 {
		out = append(out, strings.Join(c.Methods, ","))
	}
	for _, m := range c.Headers {
		out = append(out, conditionText(m.GetName(), m, value))
	}
	for _, m := range c.Query {
		name := m.GetName()
		if !isPlainName(name) {
			name = strconv.Quote(name)
		}
		out = append(out, "?"+conditionText(name, m, value))
	}
	if len(c.Clients) > 0 {
		out = append(out, "from "+strings.Join(c.Clients, ","))
	}
	if c.Order != 0 {
		out = append(out, "order "+strconv.Itoa(int(c.Order)))
	}
	if c.Priority != 0 {
		out = append(out, "priority "+strconv.Itoa(int(c.Priority)))
	}
	return out
}

func conditionText(name string, m *resourcev1.FieldMatch, value func(string) string) string {
	switch c := m.GetCondition().(type) {
	case *resourcev1.FieldMatch_Exact:
		return name + "=" + value(c.Exact)
	case *resourcev1.FieldMatch_Regex:
		return name + "=~" + value(c.Regex)
	case *resourcev1.FieldMatch_Present:
		if !c.Present {
			return name + "=absent"
		}
	}
	return name + "=present"
}

// isPlainName reports whether a parameter name needs no quotes.
func isPlainName(name string) bool {
	odd := func(c rune) bool { return c >= 0x80 || !IsUnreserved(byte(c)) }
	return name != "" && !strings.ContainsFunc(name, odd)
}
