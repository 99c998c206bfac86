package source

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

const maxVarFileBytes = 1 << 20

// lineError is an error in a variable file. It never quotes the file, which may hold other programs' secrets.
type lineError struct {
	line    int
	message string
}

func (e *lineError) Error() string { return fmt.Sprintf("%d: %s", e.line, e.message) }

var (
	assignment = regexp.MustCompile(`^(?:export[ \t]+)?([A-Za-z_][\w.-]*)[ \t]*=([ \t]*)`)
	// dotenvStart and yamlStart detect a file's format from its first non-comment line.
	dotenvStart = regexp.MustCompile(`\A(?:\s|#.*\n)*(?:export[ \t]+)?[A-Za-z_][\w.-]*[ \t]*=`)
	yamlStart   = regexp.MustCompile(`\A(?:\s|#.*\n)*(?:---|\{|["']?[A-Za-z_][\w.-]*["']?[ \t]*:)`)
)

// parseVarFile parses a dotenv or YAML file. The format is detected from the content, because the path may be a
// pipe.
func parseVarFile(path string, data []byte) (map[string]string, error) {
	if len(data) > maxVarFileBytes {
		return nil, fmt.Errorf("%s: variable file exceeds %d MiB", path, maxVarFileBytes>>20)
	}
	readable, p := yamltext.Readable(data)
	if p != nil {
		return nil, fmt.Errorf("%s:%d: %s", path, p.Line, p.Message)
	}
	text := strings.ReplaceAll(string(readable), "\r\n", "\n")
	parse := parseDotenv
	if yamlStart.MatchString(text) || !dotenvStart.MatchString(text) && (isYAML(path) || filepath.Ext(path) == ".json") {
		parse = parseYAMLValues
	}
	values, err := parse(text)
	if err != nil {
		return nil, fmt.Errorf("%s:%w", path, err)
	}
	return values, nil
}

// parseDotenv parses NAME=VALUE lines. As in a shell, the last assignment wins. Unlike a shell, it expands nothing,
// so that password hashes stay intact.
func parseDotenv(text string) (map[string]string, error) {
	values := map[string]string{}
	for line := 1; text != ""; line++ {
		text = strings.TrimLeft(text, " \t")
		current, rest, _ := strings.Cut(text, "\n")
		if strings.TrimSpace(current) == "" || current[0] == '#' {
			text = rest
			continue
		}
		m := assignment.FindStringSubmatch(current)
		if m == nil {
			return nil, &lineError{line, "expected NAME=VALUE" + oddCharacterIn(current)}
		}
		value, rest, err := dotenvValue(text[len(m[0]):], m[2] != "")
		if err != nil {
			return nil, &lineError{line, m[1] + ": " + err.Error()}
		}
		line += strings.Count(strings.TrimSuffix(text[:len(text)-len(rest)], "\n"), "\n")
		values[m[1]], text = value, rest
	}
	return values, nil
}

// oddCharacterIn returns an error message suffix that names the first invisible or ASCII-lookalike character in
// text, or "" if there is none.
func oddCharacterIn(text string) string {
	for _, c := range text {
		if name, _, ok := yamltext.OddCharacter(c); ok {
			return "; found an unexpected " + name
		}
	}
	return ""
}

var (
	inlineComment = regexp.MustCompile(`[ \t]#`)
	escapes       = map[byte]byte{'n': '\n', 'r': '\r', 't': '\t', '"': '"', '\\': '\\', '$': '$'}
)

// dotenvValue reads the value at the start of text, and returns the following lines. A quoted value may span lines.
func dotenvValue(text string, afterSpace bool) (value, rest string, err error) {
	if text == "" || text[0] != '"' && text[0] != '\'' {
		value, rest, _ = strings.Cut(text, "\n")
		if afterSpace {
			value = " " + value
		}
		if at := inlineComment.FindStringIndex(value); at != nil {
			value = value[:at[0]]
		}
		if value = strings.TrimSpace(value); yamltext.IsInSmartQuotes(value) {
			return "", "", errors.New(`value in smart quotes: use ASCII quotes (")`)
		}
		return value, rest, nil
	}
	var b strings.Builder
	for i := 1; i < len(text); i++ {
		switch c := text[i]; {
		case c == text[0]:
			after, rest, _ := strings.Cut(text[i+1:], "\n")
			if after = strings.TrimSpace(after); after != "" && after[0] != '#' {
				return "", "", errors.New("unexpected text after the closing quote")
			}
			return b.String(), rest, nil
		case c == '\\' && text[0] == '"' && i+1 < len(text) && escapes[text[i+1]] != 0:
			i++
			b.WriteByte(escapes[text[i]])
		default:
			b.WriteByte(c)
		}
	}
	return "", "", errors.New("missing closing quote")
}

// parseYAMLValues parses a mapping of names to scalars and preserves their text: 010 and 1.10 are unchanged.
func parseYAMLValues(text string) (map[string]string, error) {
	values := map[string]string{}
	if blank.MatchString(text) {
		return values, nil
	}
	root, problems := yamltext.Parse([]byte(text))
	if problems != nil {
		lines := strings.Split(text, "\n")
		line := min(max(problems[0].Line, 1), len(lines))
		return nil, &lineError{line, "invalid YAML: expected NAME: VALUE" + oddCharacterIn(lines[line-1])}
	}
	if root.Kind != yaml.MappingNode {
		return nil, &lineError{root.Line, "expected NAME: VALUE" + oddCharacterIn(text)}
	}
	for i := 0; i+1 < len(root.Content); i += 2 {
		name, node := root.Content[i], syntax.Resolve(root.Content[i+1])
		_, duplicate := values[name.Value]
		switch odd := oddCharacterIn(name.Value); {
		case odd != "":
			return nil, &lineError{name.Line, "invalid name" + odd}
		case node.Kind != yaml.ScalarNode:
			return nil, &lineError{name.Line, "expected NAME: VALUE at the top level, with a string, number or boolean"}
		case duplicate:
			return nil, &lineError{name.Line, "duplicate name"}
		case node.Style == 0 && yamltext.IsInSmartQuotes(node.Value):
			return nil, &lineError{name.Line, `value in smart quotes: use ASCII quotes (")`}
		case syntax.IsNull(node):
			values[name.Value] = ""
		default:
			values[name.Value] = node.Value
		}
	}
	return values, nil
}
