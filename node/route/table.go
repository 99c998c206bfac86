package route

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Rule maps requests to Value.
type Rule[T any] struct {
	// Path is a normalized path for a prefix or exact match. A prefix other than "/" has no trailing slash.
	// For a regex match, Path is an RE2 regex, which is not implicitly anchored.
	Path  string
	Match resourcev1.PathMatch
	// Hosts lists host names; an empty list matches every host. "*.example.com" matches subdomains at any
	// depth, but not example.com itself.
	Hosts []string
	// Order ranks a host's regex rules, lowest first. Rules with the same regex are all ranked by the lowest
	// Order among them. Order is ignored for non-regex rules.
	Order uint32
	// Conditions holds additional request conditions, the priority and the order among rules with the same path.
	Conditions model.Conditions
	Value      T
}

// RuleError describes a rule that Compile rejected.
type RuleError struct {
	Index  int    // index into the rules passed to Compile
	Field  string // "path", "match", "hosts", "headers" or "query"
	Reason string
}

func (e *RuleError) Error() string {
	return fmt.Sprintf("route %d: %s: %s", e.Index, e.Field, e.Reason)
}

// Table finds the rule for a request. It is immutable and safe for concurrent use. The zero value has no
// rules.
//
// Each host's paths form a tree with one level per segment. A lookup descends only while some rule shares the
// segments, so neither many rules nor a path of ten thousand slashes slows it down.
type Table[T any] struct {
	values    []T     // indexed by rule number
	free      []int32 // unused rule numbers
	paths     tree
	hosts     map[string]hostRules // keyed by exact name
	wildcards map[string]hostRules // keyed by the suffix after "*."
	anyHost   hostRules
	groups    [][]candidate // the targets of negative slots; see slot
	// Lengths of the shortest and longest key in wildcards. Other host suffixes need no lookup.
	minWildcard, maxWildcard int
	// Number of rules removed by Change since Compile. Their nodes remain in paths.
	removed int
	// Number of bytes that one lookup may compare.
	budget int
	// prioritized is set once a rule has a nonzero priority.
	prioritized bool
}

// hostRules holds the rules for one host name, one wildcard, or all hosts.
type hostRules struct {
	root    int32 // root node in paths, or 0
	count   int32 // number of rules in the tree
	regexes []regex
	levels  []level // rules with a nonzero priority, highest first
}

func (c hostRules) empty() bool { return c.count == 0 && len(c.regexes) == 0 && len(c.levels) == 0 }

// Compile builds a table from rules, which may be in any order. It returns a *RuleError for the first invalid
// rule: a path that is not normalized and so could never match, an invalid regex or host, or a duplicate. If
// step is non-nil, it is called after each rule.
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
	for _, i := range byPriority(rules) {
		t.values[i] = rules[i].Value
		if err := t.add(i, &rules[i], &e); err != nil {
			err.Index = int(i)
			return nil, err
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

// ruleKey identifies a regex rule, for duplicate detection. Duplicates of non-regex rules are detected by the
// path tree.
type ruleKey struct {
	host, path, conditions string
	priority               int32
}

func (r *Rule[T]) keyOn(host string) ruleKey {
	return ruleKey{host, r.Path, r.conditionsText(), r.Conditions.Priority}
}

// conditionsText returns the text of the rule's compiled conditions, which are nil if it has only a
// priority.
func (r *Rule[T]) conditionsText() string {
	if r.Conditions.Count() == 0 && r.Conditions.Order == 0 {
		return ""
	}
	return r.Conditions.String()
}

// ruleSet holds the regexes and regex rules added so far.
type ruleSet struct {
	expressions
	numbers map[ruleKey]int32 // rule numbers
}

// add inserts a rule for each of its hosts.
func (t *Table[T]) add(rule int32, r *Rule[T], e *ruleSet) *RuleError {
	conditions, invalid := e.conditions(r.Conditions)
	if invalid != nil {
		return invalid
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
		t.budget += regexBudget
		enter = func(host string, c *hostRules) bool {
			at := r.keyOn(host)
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
		return &RuleError{Field: "match", Reason: fmt.Sprintf("invalid value %v: must be prefix, exact or regex", r.Match)}
	}
	t.prioritized = t.prioritized || r.Conditions.Priority != 0
	return t.forEachHost(r, enter)
}

// everyHost is the host list of a rule without hosts.
var everyHost = []string{""}

func (r *Rule[T]) hostsOrAll() []string {
	if len(r.Hosts) == 0 {
		return everyHost
	}
	return r.Hosts
}

// forEachHost calls enter with the rules of each host of r. enter returns false for a duplicate.
func (t *Table[T]) forEachHost(r *Rule[T], enter func(host string, c *hostRules) bool) *RuleError {
	for _, host := range r.hostsOrAll() {
		key := string(CanonicalHost(nil, []byte(host)))
		if host != "" && !validHost(key) {
			return &RuleError{Field: "hosts", Reason: fmt.Sprintf("invalid host name or wildcard %q", host)}
		}
		c := t.rulesOf(key)
		rules := c.levelFor(r.Conditions.Priority)
		if !enter(key, rules) {
			return &RuleError{Field: "path",
				Reason: fmt.Sprintf("duplicate path %q with the same host, match and conditions", r.Path)}
		}
		if rules.empty() {
			c.levels = slices.DeleteFunc(c.levels, level.empty)
		}
		t.setRules(key, c)
	}
	return nil
}

// rulesOf returns the rules for host, or for all hosts if host is "".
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

// validHost reports whether key is a valid rule host.
func validHost(key string) bool {
	name := strings.TrimPrefix(key, "*.")
	return name != "" && !strings.ContainsAny(name, "*/ ")
}

// mapFor returns the map and key that hold host's rules.
func (t *Table[T]) mapFor(host string) (classes map[string]hostRules, name string) {
	if end, wild := strings.CutPrefix(host, "*."); wild {
		return t.wildcards, end
	}
	return t.hosts, host
}

// pathProblem returns the reason a rule's path could never match, or "".
func pathProblem(path string, prefix bool) string {
	normal, err := NormalizePath(nil, []byte(path))
	switch {
	case err != nil:
		return err.Error()
	case string(normal) != path:
		return fmt.Sprintf("%q is not normalized; use %q", path, normal)
	case prefix && path != "/" && strings.HasSuffix(path, "/"):
		return fmt.Sprintf("prefix %q ends in a slash", path)
	}
	return ""
}

// slotFor returns the slot for r in c's tree, adding nodes as needed.
func (t *Table[T]) slotFor(c *hostRules, r *Rule[T]) *slot {
	if c.root == 0 {
		c.root = t.paths.newRoot()
	}
	return r.slotIn(&t.paths.nodes[t.paths.insert(c.root, r.segments())])
}

// segments returns the rule's path as stored in the routing tree: a prefix loses its trailing slash, so the
// prefix "/" has no segments.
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

// Lookup returns the value of the best rule for a request. host and path must come from CanonicalHost and
// NormalizePath. r may be nil if no rule has conditions.
//
// Rules are ranked, in this order:
//   - by priority, highest first;
//   - by host: an exact name, then the longest wildcard, then rules for all hosts;
//   - by path: an exact match, then the longest prefix, then regexes by Rule.Order;
//   - by Conditions.Order, lowest first;
//   - by conditions: most conditions first, then fewest client addresses, then alphabetically.
//
// The first rule whose host, path and conditions all match wins. Lookup does not retain its arguments. It
// allocates only to join repeated headers and to decode query parameters for regexes. The only possible error
// is ErrTooLong.
func (t *Table[T]) Lookup(host, path []byte, r Request) (value T, ok bool, err error) {
	l := lookup{request: r, host: host, path: path, budget: t.budget}
	rule := t.find(host, path, &l)
	switch {
	case l.budget < 0:
		return value, false, ErrTooLong
	case rule < 0:
		return value, false, nil
	}
	return t.values[rule], true, nil
}

// HasHost reports whether any rule matches the canonical host by name or wildcard.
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

// nextWildcard returns the longest proper suffix of host that may be a key in t.wildcards, or nil.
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

// findIn returns the index of the best matching rule in c, or -1 if no rule matches.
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
