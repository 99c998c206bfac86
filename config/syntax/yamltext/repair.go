package yamltext

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/pyserve/pyserve/config/visible"
)

// repairer replaces stray characters and placeholders in invalid YAML, to test whether they caused the error.
// It parses just enough YAML to skip comments, quoted strings and block scalars.
type repairer struct {
	text []byte
	at   int
	out  bytes.Buffer
	// problems lists the repairs made to the text, excluding replacements of valid JSON escapes.
	problems []Problem
	// template is set if a value begins with "{{", which YAML reads as a mapping.
	template bool

	flow    int // number of open brackets
	line    int
	began   int // offset of the current line
	content int // column of the line's content after "- ", or -1
	start   bool
	token   int // offset where the current token begins
	ended   int // offset after the last token that is not a comment
}

// maxCounted limits the number of problems for which a column is computed.
const maxCounted = 100

func repair(text []byte) *repairer {
	r := &repairer{text: text, line: 1, start: true, content: -1}
	for r.at < len(text) {
		r.next()
	}
	return r
}

func (r *repairer) rest() []byte { return r.text[r.at:] }

// keep copies n bytes unchanged.
func (r *repairer) keep(n int) {
	part := r.text[r.at : r.at+n]
	r.out.Write(part)
	r.at += n
	if i := bytes.LastIndexByte(part, '\n'); i >= 0 {
		r.line += bytes.Count(part, []byte("\n"))
		r.began = r.at - len(part) + i + 1
		r.start, r.content = true, -1
	}
}

func (r *repairer) replace(n int, with, message string) {
	column := 0
	if len(r.problems) < maxCounted { // counting is linear in the line length, and callers show few problems
		column = utf8.RuneCount(r.text[r.began:r.at]) + 1
	}
	r.problems = append(r.problems, Problem{Line: r.line, Column: column, Message: message})
	r.out.WriteString(with)
	r.at += n
}

var (
	templateStart = regexp.MustCompile(`^(\{\{.*?\}\}+|\{%.*?%\}|<%.*?%>|\$\{[^{}\n]*\}|%\{[^{}\n]*\}|%\(\w+\)s|%\w+%|@\w+@)`)
	blockStart    = regexp.MustCompile(`^[|>][-+0-9]*[ \t]*(#.*)?\r?(\n|$)`)
	plainKeyEnd   = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_-]*$`)
)

func (r *repairer) next() {
	rest := r.rest()
	c := rest[0]
	if c == '\n' || c == ' ' || c == '\t' || c == '\r' {
		r.space(c)
		return
	}
	before := byte('\n')
	if r.at > 0 {
		before = r.text[r.at-1]
	}
	spaced := before == ' ' || before == '\t' || before == '\n'
	next := byte('\n')
	if len(rest) > 1 {
		next = rest[1]
	}
	nextSpaced := next == ' ' || next == '\n' || next == '\r' || next == '\t'
	after, _ := utf8.DecodeRune(rest[1:])
	dash := c == '-' && r.start && (nextSpaced || IsOddSpace(after))
	if r.content < 0 && !dash {
		r.content = r.at - r.began
	}
	if r.start {
		r.token = r.at
	}
	if r.flow > 0 && r.content == r.at-r.began && (c == '"' || c == '{' || c == '[') {
		r.missingComma()
	}
	switch {
	case c == '#' && spaced:
		r.keep(lineLength(rest))
		return
	case c == '/' && spaced && r.comment():
		return
	case dash:
		r.keep(1)
	case (c == '"' || c == '\'') && r.start:
		r.quoted(c)
	case (c == '|' || c == '>') && r.start && r.flow == 0 && blockStart.Match(rest):
		r.block()
	case strings.IndexByte("{<$%@", c) >= 0 && r.placeholder():
	case c == '[' || c == '{':
		if r.start {
			r.flow++
		}
		r.keep(1)
	case (c == ']' || c == '}') && r.flow == 0 && r.content == r.at-r.began:
		r.replace(1, "", `"`+string(c)+`" has no matching opening bracket: remove it`)
	case (c == ']' || c == '}') && r.flow > 0:
		r.flow--
		r.keep(1)
		r.start = false
	case c == ',' && r.flow > 0, c == ':' && (nextSpaced || before == '"'):
		r.keep(1)
		r.start = true
	case c < utf8.RuneSelf:
		r.keep(1)
		r.start = false
	default:
		r.odd()
	}
	r.ended = r.at
}

// space copies whitespace. It replaces a tab on a blank line, which YAML allows but yaml.v3 rejects.
func (r *repairer) space(c byte) {
	rest := r.rest()
	switch {
	case c != '\t' || !r.start:
		r.keep(1)
	case len(bytes.TrimSpace(rest[:lineLength(rest)])) == 0:
		r.out.WriteByte(' ')
		r.at++
	case r.text[max(r.at-1, 0)] == '-' && r.flow == 0:
		r.replace(1, " ", `unexpected tab after "-": use a space`)
	default:
		r.keep(1)
	}
}

// comment removes a JavaScript comment, which some programs accept in JSON. It reports whether there was one.
func (r *repairer) comment() bool {
	rest := r.rest()
	if r.flow == 0 && r.content != r.at-r.began {
		return false
	}
	end := lineLength(rest)
	switch {
	case bytes.HasPrefix(rest, []byte("//")):
		r.replace(end, "", `"//" does not begin a comment: use "#"`)
		return true
	case !bytes.HasPrefix(rest, []byte("/*")):
		return false
	}
	end = len(rest)
	if i := bytes.Index(rest, []byte("*/")); i >= 0 {
		end = i + len("*/")
	}
	lines := bytes.Count(rest[:end], []byte("\n"))
	r.replace(end, strings.Repeat("\n", lines), `"/*" does not begin a comment: begin each line with "#"`)
	if r.line += lines; lines > 0 {
		r.began = bytes.LastIndexByte(r.text[:r.at], '\n') + 1
	}
	return true
}

// missingComma inserts a comma missing between two lines of a flow collection.
func (r *repairer) missingComma() {
	if r.ended == 0 || strings.IndexByte(",:[{", r.text[r.ended-1]) >= 0 {
		return
	}
	line := r.line - bytes.Count(r.text[r.ended:r.at], []byte("\n"))
	r.problems = append(r.problems, Problem{Line: line, Message: "missing comma at the end of the line"})
	r.out.WriteByte(',')
}

func lineLength(text []byte) int {
	if i := bytes.IndexByte(text, '\n'); i >= 0 {
		return i
	}
	return len(text)
}

// odd replaces an invisible or lookalike non-ASCII character where YAML expects punctuation or a space.
func (r *repairer) odd() {
	rest := r.rest()
	c, size := utf8.DecodeRune(rest)
	name, plain, odd := OddCharacter(c)
	word := string(r.text[r.token:r.at])
	after := strings.TrimSuffix(word, ":")
	switch {
	case !odd:
	case plain == "" || plain == " ":
		colon := strings.HasSuffix(word, ":") && plainKeyEnd.MatchString(after)
		if !r.start && !colon && !bytes.HasPrefix(rest[size:], []byte(":")) {
			break
		}
		where, advice := "", "remove it"
		if colon {
			where = " after " + after
		}
		if plain == " " {
			advice = "use the ASCII character"
		}
		if c == 0x3000 && r.start {
			plain = "  " // a full-width space occupies two columns
		}
		r.replace(size, plain, "unexpected "+name+where+": "+advice)
		r.start = r.start || colon
		return
	case plain == ":" && plainKeyEnd.MatchString(word):
		r.replace(size, ": ", "unexpected "+name+` after `+word+`: use the ASCII character and a space (": ")`)
		r.start = true
		return
	case plain == "," && r.flow > 0:
		r.replace(size, ", ", "unexpected "+name+": use the ASCII character (,)")
		r.start = true
		return
	case plain == "-" && r.start && bytes.HasPrefix(rest[size:], []byte(" ")):
		r.replace(size, plain, "unexpected "+name+`: use a hyphen and a space ("- ")`)
		return
	case IsSmartQuote(c) && r.start:
		line := rest[size:lineLength(rest)]
		end := bytes.IndexFunc(line, IsSmartQuote)
		if end < 0 {
			break
		}
		_, closing := utf8.DecodeRune(line[end:])
		inner := string(line[:end])
		r.replace(size+end+closing, "'"+strings.ReplaceAll(inner, "'", "''")+"'",
			"unexpected "+name+" before "+visible.Quote(inner)+": use the ASCII character ("+plain+")")
		r.start = false
		return
	}
	r.keep(size)
	r.start = false
}

var variable = regexp.MustCompile(`^\$\{[A-Z][A-Z0-9_]*\}$`)

// placeholder replaces a template or shell placeholder and reports whether it found one.
func (r *repairer) placeholder() bool {
	rest := r.rest()
	found := templateStart.Find(rest[:lineLength(rest)])
	if found == nil {
		return false
	}
	r.template = r.template || r.start && bytes.HasPrefix(found, []byte("{{"))
	with := strings.Repeat("x", len(found))
	if r.start && r.content == r.at-r.began && len(bytes.TrimSpace(rest[len(found):lineLength(rest)])) == 0 {
		with = "#"
	}
	if r.flow == 0 && with != "#" && !r.template && variable.Match(found) {
		r.keep(len(found)) // valid YAML, and probably a declared variable
	} else {
		r.replace(len(found), with, PlaceholderMessage(string(found)))
	}
	r.start = false
	return true
}

// block skips a literal or folded block scalar: the lines that are indented more than its key or list item.
func (r *repairer) block() {
	parent := r.content
	if r.content == r.at-r.began { // "- |"
		parent = bytes.IndexByte(r.text[r.began:r.at], '-')
	}
	for first := true; r.at < len(r.text); first = false {
		line := r.rest()[:min(len(r.rest()), lineLength(r.rest())+1)]
		indent := len(line) - len(bytes.TrimLeft(line, " "))
		if !first && len(bytes.TrimSpace(line)) > 0 && indent <= parent {
			return
		}
		r.keep(len(line))
	}
}

// quoted skips a quoted string. It rewrites two JSON escapes that yaml.v3 rejects: "\/" and surrogate pairs.
func (r *repairer) quoted(mark byte) {
	r.keep(1)
	for r.at < len(r.text) {
		rest := r.rest()
		switch {
		case rest[0] == mark && mark == '\'' && len(rest) > 1 && rest[1] == mark:
			r.keep(2)
		case rest[0] == mark:
			r.keep(1)
			r.start = false
			return
		case rest[0] != '\\' || mark == '\'' || len(rest) < 2:
			r.keep(1)
		case rest[1] == '/':
			r.out.WriteByte('/')
			r.at += 2
		default:
			if c, ok := surrogates(rest); ok {
				r.out.WriteRune(c)
				r.at += len(`\ud83d\ude00`)
			} else {
				r.keep(2)
			}
		}
	}
}

// surrogates decodes a surrogate pair at the start of text, such as "\ud83d\ude00".
func surrogates(text []byte) (rune, bool) {
	if len(text) < 12 || text[1] != 'u' || text[6] != '\\' || text[7] != 'u' {
		return 0, false
	}
	high, err := strconv.ParseUint(string(text[2:6]), 16, 16)
	low, err2 := strconv.ParseUint(string(text[8:12]), 16, 16)
	c := utf16.DecodeRune(rune(high), rune(low))
	return c, err == nil && err2 == nil && c != utf8.RuneError
}
