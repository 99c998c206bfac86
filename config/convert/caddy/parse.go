package caddy

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config/convert/model"
)

const (
	maxDepth = 50
	// maxDirectives bounds the expansion of imports, which can double at each level.
	maxDirectives = 200_000
)

// directive is a line of a Caddyfile, with its block. A global options block has no name.
type directive struct {
	at    model.Source
	name  string
	args  []string
	block []*directive // nil without braces
}

func (d *directive) arg(i int) string {
	if i < len(d.args) {
		return d.args[i]
	}
	return ""
}

// size returns the number of directives in d, including d.
func (d *directive) size() int {
	n := 1
	for _, inner := range d.block {
		n += inner.size()
	}
	return n
}

// inline returns the directive that d's arguments form, or else d's block. Matchers can be written in both ways.
func (d *directive) inline() []*directive {
	if len(d.args) == 0 {
		return d.block
	}
	return []*directive{{at: d.at, name: d.args[0], args: d.args[1:], block: d.block}}
}

type line struct {
	number        int
	words         []string
	opens, closes bool // it ends with an unquoted brace, which is not in words
}

var (
	variableWithDefault = regexp.MustCompile(`\{\$\w+:([^{}\n]*)\}`)
	token               = regexp.MustCompile(`^(?s:"(?:\\.|[^"\\])*"|` + "`[^`]*`" + `|#[^\n]*|\\\n|[ \t\r]+|\n|[^ \t\r\n]+)`)
	heredocMarker       = regexp.MustCompile(`^<<([\w-]+)$`)
)

// scan splits a file into lines of words. Environment variables are replaced with their defaults; those without one remain.
func scan(file model.File) ([]line, error) {
	text := variableWithDefault.ReplaceAllString(file.Text, "$1") + "\n"
	var lines []line
	for number, current := 1, (line{number: 1}); text != ""; {
		raw := token.FindString(text)
		word, isWord := raw, true
		switch first := raw[0]; {
		case first == '\n':
			if isWord = false; current.words != nil || current.opens || current.closes {
				lines = append(lines, current)
			}
			current = line{number: number + 1}
		case first == '#' || first == ' ' || first == '\t' || first == '\r' || raw == "\\\n":
			isWord = false
		case current.opens || current.closes || raw == "}" && current.words != nil:
			return nil, fmt.Errorf("%s:%d: a block's brace must end its line, and a closing brace must stand alone", file.Name, number)
		case raw == "{" || raw == "}":
			current.opens, current.closes, isWord = raw == "{", raw == "}", false
		case first == '"' || first == '`':
			if len(raw) < 2 || raw[len(raw)-1] != first {
				return nil, fmt.Errorf("%s:%d: unterminated string", file.Name, number)
			}
			if word = raw[1 : len(raw)-1]; first == '"' {
				word = strings.ReplaceAll(word, `\"`, `"`)
			}
		case heredocMarker.MatchString(raw) && text[len(raw)] == '\n':
			end := regexp.MustCompile(`\n([ \t]*)` + raw[2:]).FindStringSubmatchIndex(text)
			if end == nil {
				return nil, fmt.Errorf("%s:%d: unterminated heredoc", file.Name, number)
			}
			body := strings.ReplaceAll(text[len(raw):end[0]], "\n"+text[end[2]:end[3]], "\n")
			raw, word = text[:end[1]], strings.TrimPrefix(body, "\n")
		}
		if isWord {
			current.words = append(current.words, word)
		}
		number, text = number+strings.Count(raw, "\n"), text[len(raw):]
	}
	return lines, nil
}

func parse(file model.File) ([]*directive, error) {
	lines, err := scan(file)
	if err != nil {
		return nil, err
	}
	open := []*directive{{}}
	for i := 0; i < len(lines); i++ {
		l, parent := lines[i], open[len(open)-1]
		if l.closes {
			if len(open) == 1 {
				return nil, fmt.Errorf("%s:%d: a closing brace has no block", file.Name, l.number)
			}
			parent.at.End, open = l.number, open[:len(open)-1]
			continue
		}
		// A list of site addresses continues after a trailing comma.
		for len(open) == 1 && !l.opens && strings.HasSuffix(l.words[len(l.words)-1], ",") && i+1 < len(lines) && !lines[i+1].closes {
			i++
			l.words, l.opens = append(l.words, lines[i].words...), lines[i].opens
		}
		d := &directive{at: model.Source{File: file.Name, Line: l.number}}
		if len(l.words) > 0 {
			d.name, d.args = l.words[0], l.words[1:]
		}
		parent.block = append(parent.block, d)
		if l.opens {
			d.block, open = []*directive{}, append(open, d)
		}
		if len(open) > maxDepth {
			return nil, fmt.Errorf("%s:%d: blocks are nested more than %d deep", file.Name, l.number, maxDepth)
		}
	}
	if len(open) > 1 {
		return nil, fmt.Errorf("%s:%d: a block has no closing brace", file.Name, lines[len(lines)-1].number)
	}
	return open[0].block, nil
}

// importer replaces import directives with snippets and files. An import that matches nothing remains.
type importer struct {
	included model.Included
	snippets map[string][]*directive
	count    int
}

// expand returns a copy of block. args are the arguments of the enclosing import.
func (im *importer) expand(block []*directive, args []string, depth int) ([]*directive, error) {
	out := []*directive{}
	for _, original := range block {
		if im.count++; im.count > maxDirectives || depth > maxDepth {
			return nil, fmt.Errorf("%s:%d: too many imports or directives", original.at.File, original.at.Line)
		}
		words := withArguments(append([]string{original.name}, original.args...), args)
		if len(words) == 0 {
			continue
		}
		d := &directive{at: original.at, name: words[0], args: words[1:]}
		var err error
		switch {
		case strings.HasPrefix(d.name, "(") && original.block != nil:
			im.snippets[strings.Trim(d.name, "()")] = original.block
		case d.name == "import" && len(d.args) > 0:
			var inner []*directive
			inner, err = im.load(d, depth)
			out = append(out, inner...)
		case original.block != nil:
			d.block, err = im.expand(original.block, args, depth+1)
			fallthrough
		default:
			out = append(out, d)
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (im *importer) load(d *directive, depth int) ([]*directive, error) {
	block, isSnippet := im.snippets[d.arg(0)]
	if !isSnippet {
		files, err := im.included(d.arg(0))
		if err != nil || len(files) == 0 {
			return []*directive{d}, nil
		}
		for _, file := range files {
			more, err := parse(file)
			if err != nil {
				return nil, err
			}
			block = append(block, more...)
		}
	}
	return im.expand(block, d.args[1:], depth+1)
}

var argument = regexp.MustCompile(`\{args(?:\.(\d+)|\[(\d+)\])\}`)

// withArguments fills in {args[N]} and {args[:]}.
func withArguments(words, args []string) (out []string) {
	const maxBytes = 1 << 12 // nested imports could otherwise double a word or a line at each level
	for _, word := range words {
		if word == "{args[:]}" && len(out) < maxBytes {
			out = slices.Concat(out, args)
			continue
		}
		out = append(out, argument.ReplaceAllStringFunc(word, func(found string) string {
			if i, err := strconv.Atoi(strings.Trim(found, "{args.[]}")); err == nil && i < len(args) && len(args[i]) < maxBytes {
				return args[i]
			}
			return found
		}))
	}
	return out
}
