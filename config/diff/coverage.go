package diff

import (
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"

	"github.com/pyserve/pyserve/config/ipset"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// Covers reports whether the route named wide in one config matches everything that the route named narrow in another
// config matches. Both routes must exist.
func Covers(one *model.Resources, wide string, other *model.Resources, narrow string) bool {
	return covers(version{one.Routes[wide], one}, version{other.Routes[narrow], other})
}

// covers reports whether wide matches every request or connection that narrow matches. It ignores other routes,
// and therefore priorities.
func covers(wide, narrow version) bool {
	if wide.Tcp != nil || narrow.Tcp != nil {
		_, from := narrow.tcpListener()
		_, to := wide.tcpListener()
		port, allHosts := strings.CutPrefix(to, "*")
		return wide.Tcp != nil && narrow.Tcp != nil && (from == to || allHosts && strings.HasSuffix(from, port)) &&
			model.CoversHosts(wide.Tcp.Sni, narrow.Tcp.Sni)
	}
	return model.CoversHosts(wide.Hosts, narrow.Hosts) &&
		(len(wide.Methods) == 0 || len(narrow.Methods) > 0 && containsAll(wide.Methods, narrow.Methods)) &&
		coversListeners(wide, narrow) && coversClients(wide.Clients, narrow.Clients) &&
		CoversConditions(wide.Headers, narrow.Headers) && CoversConditions(wide.Query, narrow.Query) &&
		CoversPath(wide.Route, narrow.Route)
}

func containsAll(set, items []string) bool {
	return !slices.ContainsFunc(items, func(item string) bool { return !slices.Contains(set, item) })
}

func coversClients(wide, narrow []string) bool {
	outer, errOuter := ipset.Of(wide)
	inner, errInner := ipset.Of(narrow)
	return errOuter == nil && errInner == nil && outer.Covers(inner)
}

func coversListeners(wide, narrow version) bool {
	from, to := narrow.httpListeners(), wide.httpListeners()
	switch {
	case from == nil && (to == nil || narrow.config.Listener == nil): // a team's config lacks the default listeners
		return to == nil
	case from == nil:
		from = narrow.config.DefaultListeners()
	case to == nil:
		to = wide.config.DefaultListeners()
	}
	return containsAll(to, from)
}

// CoversConditions reports whether every request that meets narrow also meets wide.
func CoversConditions(wide, narrow []*resourcev1.FieldMatch) bool {
	requiresAbsence := func(c *resourcev1.FieldMatch) bool {
		p, ok := c.Condition.(*resourcev1.FieldMatch_Present)
		return ok && !p.Present
	}
	regex := func(c *resourcev1.FieldMatch) string {
		if _, ok := c.Condition.(*resourcev1.FieldMatch_Exact); ok {
			return "^" + regexp.QuoteMeta(c.GetExact()) + "$"
		}
		return c.GetRegex() // empty for a presence condition
	}
	return !slices.ContainsFunc(wide, func(w *resourcev1.FieldMatch) bool {
		return !slices.ContainsFunc(narrow, func(n *resourcev1.FieldMatch) bool {
			return n.Name == w.Name && requiresAbsence(n) == requiresAbsence(w) && includes(regex(w), regex(n), nil)
		})
	})
}

// CoversPath reports whether wide matches every path that narrow matches.
func CoversPath(wide, narrow *resourcev1.Route) bool {
	const exact, regex = resourcev1.PathMatch_PATH_MATCH_EXACT, resourcev1.PathMatch_PATH_MATCH_REGEX
	switch {
	case wide.Match == regex || narrow.Match == regex:
	case wide.Match == exact:
		return narrow.Match == exact && narrow.Path == wide.Path
	default:
		return wide.Path == "/" || strings.HasPrefix(narrow.Path+"/", wide.Path+"/")
	}
	regexOf := func(r *resourcev1.Route) string {
		switch {
		case r.Match == regex:
			return r.Path
		case r.Match == exact:
			return "^" + regexp.QuoteMeta(r.Path) + "$"
		}
		return "^" + regexp.QuoteMeta(strings.TrimSuffix(r.Path, "/")) + "(/|$)"
	}
	return includes(regexOf(wide), regexOf(narrow), []rune{'/'})
}

// maxInclusionSteps bounds the work of [includes], which can be exponential, to some tens of milliseconds.
const maxInclusionSteps = 200_000

// includes reports whether the regex wide matches every single-line text that narrow matches. If initials is not
// nil, the text starts with one of them. It runs both automata in lockstep, searching for a text that only narrow
// accepts, and reports false if it gives up.
func includes(wide, narrow string, initials []rune) bool {
	if wide == narrow {
		return true
	}
	var programs [2]*syntax.Prog
	alphabet := []rune("\x00\v0:A[_`a{") // the first rune of each range that the regexes, and \b, treat alike
	for i, regex := range []string{wide, narrow} {
		parsed, err := syntax.Parse(".*(?:"+regex+").*", syntax.Perl)
		if err != nil {
			return false
		}
		if programs[i], err = syntax.Compile(parsed.Simplify()); err != nil {
			return false
		}
		for _, inst := range programs[i].Inst {
			for _, c := range inst.Rune {
				alphabet = append(alphabet, c, min(c+1, unicode.MaxRune))
				for f := unicode.SimpleFold(c); f != c; f = unicode.SimpleFold(f) {
					alphabet = append(alphabet, f, f+1)
				}
			}
		}
	}
	slices.Sort(alphabet)
	alphabet = slices.DeleteFunc(slices.Compact(alphabet), func(c rune) bool { return c == '\n' })
	alphabet = append(alphabet, -1) // the end of the text

	type state struct {
		wide, narrow []uint32
		last         rune
	}
	queue := []state{{[]uint32{uint32(programs[0].Start)}, []uint32{uint32(programs[1].Start)}, -1}}
	seen, steps := map[string]bool{}, 0
	for ; len(queue) > 0; queue = queue[1:] {
		s, runes := queue[0], alphabet
		if s.last < 0 && initials != nil {
			runes = initials
		}
		for _, c := range runes {
			w, wideAccepts := advance(programs[0], s.wide, s.last, c, &steps)
			n, narrowAccepts := advance(programs[1], s.narrow, s.last, c, &steps)
			if steps > maxInclusionSteps || c < 0 && narrowAccepts && !wideAccepts {
				return false
			}
			if key := fmt.Sprint(w, n, syntax.IsWordChar(c)); c >= 0 && !seen[key] {
				seen[key], queue = true, append(queue, state{w, n, c})
			}
		}
	}
	return true
}

// advance returns the instructions that follow threads after the rune c, and whether the text before c matches. It
// adds the number of visited instructions to *steps.
func advance(p *syntax.Prog, threads []uint32, last, c rune, steps *int) (next []uint32, accepts bool) {
	visited, stack := map[uint32]bool{}, slices.Clone(threads)
	for len(stack) > 0 {
		pc := stack[len(stack)-1]
		if stack = stack[:len(stack)-1]; visited[pc] {
			continue
		}
		visited[pc] = true
		switch inst := &p.Inst[pc]; inst.Op {
		case syntax.InstMatch:
			accepts = true
		case syntax.InstAlt, syntax.InstAltMatch:
			stack = append(stack, inst.Out, inst.Arg)
		case syntax.InstCapture, syntax.InstNop, syntax.InstEmptyWidth:
			if inst.Op != syntax.InstEmptyWidth || syntax.EmptyOp(inst.Arg)&^syntax.EmptyOpContext(last, c) == 0 {
				stack = append(stack, inst.Out)
			}
		default:
			if inst.MatchRune(c) {
				next = append(next, inst.Out)
			}
		}
	}
	*steps += len(visited)
	slices.Sort(next)
	return slices.Compact(next), accepts
}
