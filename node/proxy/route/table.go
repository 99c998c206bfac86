package route

import (
	"bytes"
	"fmt"
	"math"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Rule maps requests to Value.
type Rule[T any] struct {
	// Path is a path in the form of NormalizePath for a prefix or exact match. A prefix has no trailing slash, except "/" itself. For a
	// regex match it is an RE2 expression, which may match anywhere in the path unless it is anchored.
	Path  string
	Match resourcev1.PathMatch
	// Hosts are host names. "*.example.com" matches every name below example.com at any depth, but not example.com itself. Empty: every
	// host.
	Hosts []string
	// Order sorts the regex rules of a host, lowest first. Rules with the same expression use the lowest of their orders. It has no effect
	// on other rules.
	Order uint32
	// Conditions on the rest of the request, and the priority.
	Conditions model.Conditions
	Value      T
}

// RuleError is the reason why Compile rejected a rule.
type RuleError struct {
	Index  int    // in the rules given to Compile
	Field  string // "path", "match", "hosts", "headers" or "query"
	Reason string
}

func (e *RuleError) Error() string {
	return fmt.Sprintf("route %d: %s: %s", e.Index, e.Field, e.Reason)
}

// Table finds the rule for a request. It is immutable and safe for concurrent use. The zero value has no rules.
//
// The paths of a host form a tree with one level for each segment. A lookup descends only as long as some rule shares the segments, so
// neither the number of rules nor a path of ten thousand slashes makes it slow.
type Table[T any] struct {
	values    []T     // by rule number
	free      []int32 // numbers without a rule
	paths     tree
	hosts     map[string]hostRules // by exact name
	wildcards map[string]hostRules // by the part after "*."
	anyHost   hostRules
	groups    [][]candidate // the targets of negative slots; see slot
	// Shortest and longest key of wildcards: other suffixes of a host need no lookup.
	minWildcard, maxWildcard int
	// How many rules Change has removed since Compile. Their nodes stay in paths.
	removed int
	// How many bytes one lookup may compare.
	budget int
	// Whether any rule has a priority other than 0.
	prioritized bool
}

// hostRules are the rules of one host name, one wildcard, or all hosts.
type hostRules struct {
	root    int32 // in paths; 0: no tree
	count   int32 // in the tree
	regexes []regex
	levels  []level // the rules whose priority is not 0, highest first
}

func (c hostRules) empty() bool { return c.count == 0 && len(c.regexes) == 0 && len(c.levels) == 0 }

// Compile returns a table of rules, which may be in any order. The error is a *RuleError for the first invalid rule: a path that is not in
// normal form and would never match, an invalid expression or host, or a rule with the same host, match, path and conditions as another.
// step is called after each rule, and may be nil.
func Compile[T any](rules []Rule[T], step func()) (*Table[T], error) {
	if step == nil {
		step = func() {}
	}
	t := &Table[T]{
		values:    make([]T, len(rules)),
		paths:     newTree(len(rules)),
		hosts:     make(map[string]hostRules),
		wildcards: make(map[string]hostRules),
		budget:    baseBudget,
	}
	e := ruleSet{numbers: make(map[ruleKey]int32)}
	var order []int32
	order, t.prioritized = byPriority(rules)
	for _, i := range order {
		t.values[i] = rules[i].Value
		if err := t.add(i, &rules[i], &e); err != nil {
			err.Index = int(i)
			return nil, err
		}
		if isRegex(&rules[i]) {
			t.budget += regexBudget
		}
		step()
	}
	t.anyHost.sortRegexes()
	for _, classes := range []map[string]hostRules{t.hosts, t.wildcards} {
		for _, c := range classes {
			c.sortRegexes()
		}
	}
	t.measureWildcards()
	return t, nil
}

func (t *Table[T]) measureWildcards() {
	t.minWildcard, t.maxWildcard = math.MaxInt, 0
	for end := range t.wildcards {
		t.minWildcard, t.maxWildcard = min(t.minWildcard, len(end)), max(t.maxWildcard, len(end))
	}
}

// ruleKey identifies a regex rule. Duplicates of other rules are found in the tree.
type ruleKey struct{ host, path, conditions string }

// ruleSet has the expressions and regex rules that were added so far.
type ruleSet struct {
	expressions
	numbers map[ruleKey]int32 // of the regex rules
}

// add inserts a rule for each of its hosts.
func (t *Table[T]) add(rule int32, r *Rule[T], e *ruleSet) *RuleError {
	conditions, refused := e.conditions(r.Conditions)
	if refused != nil {
		return refused
	}
	enter := func(host string, c *hostRules) bool {
		if !t.insert(t.slotFor(c, r), rule, conditions) {
			return false
		}
		c.count++
		return true
	}
	switch r.Match {
	case resourcev1.PathMatch_PATH_MATCH_REGEX:
		expression, err := e.compile(r.Path)
		if err != nil {
			return &RuleError{Field: "path", Reason: err.Error()}
		}
		enter = func(host string, c *hostRules) bool {
			at := ruleKey{host, r.Path, r.Conditions.String()}
			if _, taken := e.numbers[at]; taken {
				return false
			}
			e.numbers[at] = rule
			c.regexes = append(c.regexes, regex{expression: expression, order: r.Order, rule: rule, conditions: conditions})
			return true
		}
	case resourcev1.PathMatch_PATH_MATCH_PREFIX, resourcev1.PathMatch_PATH_MATCH_EXACT:
		if reason := pathProblem(r.Path, r.Match == resourcev1.PathMatch_PATH_MATCH_PREFIX); reason != "" {
			return &RuleError{Field: "path", Reason: reason}
		}
	default:
		return &RuleError{Field: "match", Reason: fmt.Sprintf("%v is not prefix, exact or regex", r.Match)}
	}
	return t.forEachHost(r, enter)
}

// everyHost stands for a rule without hosts.
var everyHost = []string{""}

// forEachHost calls enter with the rules of each host of r. enter returns false for a duplicate.
func (t *Table[T]) forEachHost(r *Rule[T], enter func(host string, c *hostRules) bool) *RuleError {
	hosts := r.Hosts
	if len(hosts) == 0 {
		hosts = everyHost
	}
	for _, host := range hosts {
		key := string(CanonicalHost(nil, []byte(host)))
		if host != "" && !validHost(key) {
			return &RuleError{Field: "hosts", Reason: fmt.Sprintf("%q is not a host name, nor *. and a host name", host)}
		}
		c := t.rulesOf(key)
		if !enter(key, c.levelFor(r.Conditions.Priority)) {
			return &RuleError{Field: "path", Reason: fmt.Sprintf("%q is a duplicate for the same host, match and conditions", r.Path)}
		}
		t.setRules(key, c)
	}
	return nil
}

// rulesOf returns the rules of a host; "" is for all hosts.
func (t *Table[T]) rulesOf(host string) hostRules {
	if host == "" {
		return t.anyHost
	}
	classes, name := t.mapFor(host)
	return classes[name]
}

// setRules replaces the rules of a host. It deletes the host if there are none.
func (t *Table[T]) setRules(host string, c hostRules) {
	if host == "" {
		t.anyHost = c
		return
	}
	classes, name := t.mapFor(host)
	if c.empty() {
		delete(classes, name)
		return
	}
	classes[name] = c
}

// validHost reports whether key can be a host of a rule.
func validHost(key string) bool {
	name := strings.TrimPrefix(key, "*.")
	return name != "" && !strings.ContainsAny(name, "*/ ")
}

// mapFor returns the map that has the rules of a host, and the key.
func (t *Table[T]) mapFor(host string) (classes map[string]hostRules, name string) {
	if end, wild := strings.CutPrefix(host, "*."); wild {
		return t.wildcards, end
	}
	return t.hosts, host
}

// pathProblem returns why a rule's path could never match, or "".
func pathProblem(path string, prefix bool) string {
	normal, err := NormalizePath(nil, []byte(path))
	switch {
	case err != nil:
		return err.Error()
	case string(normal) != path:
		return fmt.Sprintf("%q is not in normal form, which is %q", path, normal)
	case prefix && path != "/" && strings.HasSuffix(path, "/"):
		return fmt.Sprintf("the prefix %q ends in a slash", path)
	}
	return ""
}

// slotFor returns the slot for r in the tree of c. It adds missing nodes.
func (t *Table[T]) slotFor(c *hostRules, r *Rule[T]) *slot {
	if c.root == 0 {
		c.root = t.paths.newRoot()
	}
	return r.slotIn(&t.paths.nodes[t.paths.insert(c.root, r.segments())])
}

// segments returns the path of the rule's node. The prefix "/" has no segments.
func (r *Rule[T]) segments() []byte {
	if r.Match == resourcev1.PathMatch_PATH_MATCH_PREFIX {
		return []byte(strings.TrimSuffix(r.Path, "/"))
	}
	return []byte(r.Path)
}

func (r *Rule[T]) slotIn(n *node) *slot {
	if r.Match == resourcev1.PathMatch_PATH_MATCH_PREFIX {
		return &n.prefix
	}
	return &n.exact
}

// Lookup returns the value of the best rule for a request. host has the form of CanonicalHost and path that of NormalizePath. r may be nil
// if no rule has conditions.
//
// Rules are ranked by these criteria, in this order:
//   - by priority, highest first;
//   - by host: an exact name, then the longest wildcard, then rules for all hosts;
//   - by path: an exact match, then the longest prefix, then regular expressions in their order;
//   - by conditions: the most conditions, then the alphabetical order of their text.
//
// The first rule whose host, path and conditions all match wins. Lookup keeps none of its arguments. It allocates only to join header
// fields of several lines and to decode query parameters for regular expressions. The error is ErrTooLong.
func (t *Table[T]) Lookup(host, path []byte, r Request) (value T, ok bool, err error) {
	l := lookup{request: r, budget: t.budget}
	rule := t.find(host, path, &l)
	switch {
	case l.budget < 0:
		return value, false, ErrTooLong
	case rule < 0:
		return value, false, nil
	}
	return t.values[rule], true, nil
}

// HasHost reports whether a rule names the host, or has a wildcard for it. host has the form of CanonicalHost.
func (t *Table[T]) HasHost(host []byte) bool {
	name, _ := t.bestHost(host)
	return name != nil
}

// find returns the number of the best rule, or -1.
func (t *Table[T]) find(host, path []byte, l *lookup) int32 {
	if len(path) == 0 || path[0] != '/' { // not a normalized path
		return -1
	}
	if t.prioritized {
		return t.findPrioritized(host, path, l)
	}
	if len(t.hosts) > 0 {
		if rule := t.findIn(t.hosts[string(host)], path, l); rule >= 0 {
			return rule
		}
	}
	if len(t.wildcards) > 0 {
		if rule := t.findWildcard(host, path, l); rule >= 0 {
			return rule
		}
	}
	return t.findIn(t.anyHost, path, l)
}

// findWildcard tries the suffixes of host, longest first.
func (t *Table[T]) findWildcard(host, path []byte, l *lookup) int32 {
	for end := t.nextWildcard(host); end != nil; end = t.nextWildcard(end) {
		if rule := t.findIn(t.wildcards[string(end)], path, l); rule >= 0 {
			return rule
		}
	}
	return -1
}

// nextWildcard returns the longest proper suffix of host that may be a key of wildcards, or nil.
func (t *Table[T]) nextWildcard(host []byte) []byte {
	for {
		// "*.example.com" does not match ".example.com", which has an empty label.
		dot := bytes.IndexByte(host, '.')
		if dot < 0 {
			return nil
		}
		own := dot > 0
		host = host[dot+1:]
		if len(host) < t.minWildcard {
			return nil
		}
		if own && len(host) <= t.maxWildcard {
			return host
		}
	}
}

// findIn returns the number of the best rule of one host, or -1.
func (t *Table[T]) findIn(c hostRules, path []byte, l *lookup) int32 {
	if c.root != 0 {
		rule, node := t.paths.find(c.root, path)
		if rule < 0 {
			rule = t.matchUp(rule, node, l)
		}
		if rule != 0 {
			return rule - 1
		}
	}
	if len(c.regexes) == 0 {
		return -1
	}
	return t.matchRegex(c.regexes, path, l)
}
