package translate

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
)

const maxSampleBytes = 256

// samples are paths that a match accepts. They stand in for all its paths, because a proof that one
// regex includes another would miss the prefix /a that hides only the lowercase paths of (?i)/a/b.
type samples struct {
	regex   *regexp.Regexp // nil unless the match is a regex
	all     []string       // the shortest is first
	typical []string       // those in which optional parts are present
}

// sampled returns the samples of a valid match, which it computes on first use.
func (m *match) sampled() *samples {
	if m.samples != nil {
		return m.samples
	}

	s := &samples{all: []string{m.path}, typical: []string{m.path}}
	switch m.kind {
	case gatewayv1.PathMatchPathPrefix:
		s.typical = []string{strings.TrimSuffix(m.path, "/") + "/x/y.z"}
		s.all = append(s.all, s.typical...)
	case gatewayv1.PathMatchRegularExpression:
		s.regex = regexp.MustCompile(m.path)
		parsed, _ := syntax.Parse(m.path, syntax.Perl)
		s.typical = s.generate(parsed, sampler{optional: true}, sampler{optional: true, last: true})
		s.all = append(s.generate(parsed, sampler{}), s.typical...)
	}
	m.samples = s
	return s
}

func (s *samples) generate(e *syntax.Regexp, samplers ...sampler) (paths []string) {
	for _, sampler := range samplers {
		path := "/" + strings.TrimPrefix(string(sampler.append(nil, e)), "/")
		if s.regex.MatchString(path) && !slices.Contains(paths, path) {
			paths = append(paths, path)
		}
	}
	return paths
}

// sampler generates text that a regex probably matches.
type sampler struct {
	optional bool // include the optional parts once
	last     bool // choose the last alternative instead of the first
}

func (s sampler) append(text []rune, e *syntax.Regexp) []rune {
	count := 1
	parts := e.Sub
	switch e.Op {
	case syntax.OpLiteral:
		if e.Flags&syntax.FoldCase != 0 {
			return append(text, []rune(strings.ToLower(string(e.Rune)))...)
		}
		return append(text, e.Rune...)
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return append(text, 'x')
	case syntax.OpCharClass:
		return append(text, sampleOfClass(e.Rune))
	case syntax.OpAlternate:
		parts = e.Sub[:1]
		if s.last {
			parts = e.Sub[len(e.Sub)-1:]
		}
	case syntax.OpStar, syntax.OpQuest, syntax.OpRepeat:
		count = e.Min
		if s.optional {
			count = max(count, 1)
		}
	}

	for ; count > 0 && len(text) < maxSampleBytes; count-- {
		for _, part := range parts {
			text = s.append(text, part)
		}
	}
	return text
}

// sampleOfClass returns a member of a character class, given as pairs of bounds.
func sampleOfClass(bounds []rune) rune {
	for _, c := range "x7/" {
		for pair := range slices.Chunk(bounds, 2) {
			if pair[0] <= c && c <= pair[1] {
				return c
			}
		}
	}
	if len(bounds) == 0 {
		return unicode.ReplacementChar
	}
	return bounds[len(bounds)-1]
}
