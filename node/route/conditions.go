package route

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Request is the part of a request that conditions examine.
type Request interface {
	// ClientIP returns the client's address, or the zero value if it is unknown.
	ClientIP() netip.Addr
	MethodName() []byte
	// Lookup returns the index of the first header at or after i with the given case-insensitive name, or a
	// negative number.
	Lookup(name string, i int) int
	// Value returns the value of header line i without surrounding whitespace.
	Value(i int) []byte
	// Query returns the raw query and whether the target contains a "?".
	Query() (query []byte, present bool)
}

// conditions is the compiled form of model.Conditions. A nil *conditions matches every request.
type conditions struct {
	text    string // identifies the conditions
	count   int
	order   int32
	path    *regexp.Regexp // path_regex, or nil
	methods []string
	headers []condition
	query   []condition
	clients *ipset.Set // nil matches every client
	size    ipset.Size // of clients
}

// condition tests one header or query parameter. If expression and exact are nil, it tests for presence.
type condition struct {
	name       string
	expression *regexp.Regexp
	exact      *string
	present    bool
}

// conditions compiles the conditions of a rule. It returns nil if there are none and the order is 0.
func (c *expressions) conditions(from model.Conditions) (*conditions, *RuleError) {
	count := from.Count()
	if count == 0 && from.Order == 0 {
		return nil, nil
	}
	clients, invalid := ipset.Of(from.Clients)
	if invalid != nil {
		return nil, &RuleError{Field: "clients", Reason: invalid.Error()}
	}
	made := &conditions{
		text: from.String(), count: count, order: from.Order, methods: from.Methods, clients: clients, size: clients.Size(),
	}
	var err *RuleError
	pathRegex, headers := model.CutPathRegex(from.Headers)
	if pathRegex != "" {
		if made.path, invalid = c.compile(pathRegex); invalid != nil {
			return nil, &RuleError{Field: "path_regex", Reason: invalid.Error()}
		}
	}
	if made.headers, err = c.fields("headers", headers); err != nil {
		return nil, err
	}
	made.query, err = c.fields("query", from.Query)
	return made, err
}

func (c *expressions) fields(what string, from []*resourcev1.FieldMatch) ([]condition, *RuleError) {
	made := make([]condition, 0, len(from))
	for _, m := range from {
		one := condition{name: m.GetName()}
		switch match := m.GetCondition().(type) {
		case *resourcev1.FieldMatch_Exact:
			one.exact = &match.Exact
		case *resourcev1.FieldMatch_Regex:
			var err error
			if one.expression, err = c.compile(match.Regex); err != nil {
				return nil, &RuleError{Field: what, Reason: fmt.Sprintf("%s: %v", m.GetName(), err)}
			}
		case *resourcev1.FieldMatch_Present:
			one.present = match.Present
		default:
			return nil, &RuleError{Field: what, Reason: m.GetName() + ": missing condition"}
		}
		made = append(made, one)
	}
	return made, nil
}

// expressions caches compiled regexes so that rules share them.
type expressions map[string]*regexp.Regexp

func (c *expressions) compile(text string) (*regexp.Regexp, error) {
	if e, ok := (*c)[text]; ok {
		return e, nil
	}
	e, err := regexp.Compile(text)
	if err != nil {
		return nil, err
	}
	if *c == nil {
		*c = make(expressions)
	}
	(*c)[text] = e
	return e, nil
}

// noConditions stands in for a nil *conditions in comparisons.
var noConditions conditions

// compare orders the rules of one path by precedence: lowest order first, then most conditions, then fewest client
// addresses, then by text.
func (c *conditions) compare(other *conditions) int {
	c, other = cmp.Or(c, &noConditions), cmp.Or(other, &noConditions)
	return cmp.Or(cmp.Compare(c.order, other.order), other.count-c.count, c.size.Compare(other.size),
		strings.Compare(c.text, other.text))
}

func (c *conditions) String() string {
	if c == nil {
		return ""
	}
	return c.text
}

// Special results of firstMiss. A non-negative result is an index into the header conditions followed by the
// query parameter conditions.
const (
	noMiss = -1 - iota
	missPath
	missMethod
	missClient
	missUnknownClient
)

// firstMiss returns a code that identifies the first condition that the request does not match, or noMiss if all
// conditions match.
func (c *conditions) firstMiss(l *lookup) int {
	if c == nil {
		return noMiss
	}
	if c.path != nil && !l.matches(c.path, l.path) {
		return missPath
	}
	if len(c.methods) > 0 && !c.hasMethod(l.request.MethodName()) {
		return missMethod
	}
	for i := range c.headers {
		if !c.headers[i].matchesHeader(l) {
			return i
		}
	}
	if len(c.query) > 0 {
		query, _ := l.request.Query()
		for i := range c.query {
			if !c.query[i].matchesParameter(query, l) {
				return len(c.headers) + i
			}
		}
	}
	if c.clients != nil { // last, because plan cannot decide a request whose address it needs but did not sample
		switch client := l.request.ClientIP(); {
		case !client.IsValid():
			return missUnknownClient
		case !c.clients.Contains(client):
			return missClient
		}
	}
	return noMiss
}

func (c *conditions) hasMethod(name []byte) bool {
	for _, m := range c.methods {
		if m == string(name) {
			return true
		}
	}
	return false
}

// reason describes a failed condition.
func (c *conditions) reason(miss int) string {
	switch {
	case miss == missPath:
		return "the path does not match path_regex"
	case miss == missMethod:
		return "the method is not " + strings.Join(c.methods, " or ")
	case miss == missClient:
		return "the client's address is not in clients"
	case miss == missUnknownClient:
		return "the client's address is unknown (add -H 'X-Forwarded-For: ADDRESS')"
	case miss < len(c.headers):
		return c.headers[miss].reason("the header ")
	}
	return c.query[miss-len(c.headers)].reason("the query parameter ")
}

// reason describes why c failed. It omits the value, which may be a secret.
func (c *condition) reason(what string) string {
	switch {
	case c.exact != nil:
		return what + c.name + " has a different value"
	case c.expression != nil:
		return what + c.name + " does not match"
	case c.present:
		return what + c.name + " is missing"
	}
	return what + c.name + " is present"
}

// matchesHeader tests the combined value of a repeated header, so that it does not matter how the sender
// split it. Values are joined by commas (RFC 9110 section 5.3), or by semicolons for Cookie (RFC 9113 section
// 8.2.3).
func (c *condition) matchesHeader(l *lookup) bool {
	if c.name == "host" && c.expression != nil { // the header may differ from the host that selects the route
		return l.matches(c.expression, l.host)
	}
	i := l.request.Lookup(c.name, 0)
	switch {
	case c.exact != nil:
		return i >= 0 && c.equalsHeader(l.request, i)
	case c.expression != nil:
		return i >= 0 && l.matches(c.expression, l.joined(c, i))
	}
	return (i >= 0) == c.present
}

// separator returns the separator for repeated header values.
func (c *condition) separator() string {
	if c.name == "cookie" {
		return "; "
	}
	return ", "
}

// equalsHeader compares the header starting at line i with c.exact, without allocating the combined value.
func (c *condition) equalsHeader(r Request, i int) bool {
	rest := *c.exact
	for {
		line := r.Value(i)
		if len(line) > len(rest) || rest[:len(line)] != string(line) {
			return false
		}
		rest = rest[len(line):]
		if i = r.Lookup(c.name, i+1); i < 0 {
			return rest == ""
		}
		var more bool
		if rest, more = strings.CutPrefix(rest, c.separator()); !more {
			return false
		}
	}
}

// matchesParameter tests the first query parameter named c.name.
func (c *condition) matchesParameter(query []byte, l *lookup) bool {
	if !l.spend(len(query)) {
		return false
	}
	value, there := parameter(query, c.name)
	switch {
	case c.exact == nil && c.expression == nil:
		return there == c.present
	case !there:
		return false
	case c.exact != nil:
		return decodesTo(value, *c.exact)
	}
	return l.matches(c.expression, decoded(value))
}
