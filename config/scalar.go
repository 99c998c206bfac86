package config

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/config/yamltext"
)

// The tags that yaml.v3 assigns to nodes, whether written or inferred.
const (
	nullTag      = "!!null"
	boolTag      = "!!bool"
	stringTag    = "!!str"
	integerTag   = "!!int"
	floatTag     = "!!float"
	timestampTag = "!!timestamp"
	sequenceTag  = "!!seq"
	mappingTag   = "!!map"
	mergeTag     = "!!merge"
)

func isNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.Tag == nullTag }

// isPlain reports whether a scalar is written without quotes.
func isPlain(node *yaml.Node) bool {
	return node.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle|yaml.LiteralStyle|yaml.FoldedStyle) == 0
}

// describe names the value of a node, to begin a sentence.
func describe(node *yaml.Node) string {
	switch {
	case node.Kind == yaml.MappingNode:
		return "a mapping"
	case node.Kind == yaml.SequenceNode:
		return "a list"
	case isNull(node):
		return "nothing"
	default:
		return quote(node.Value)
	}
}

// quote returns text in quotes for a message; see [visible.Quote].
func quote(text string) string { return visible.Quote(text) }

// text reads a string. It accepts numbers as written, because `server_name: 10` is unambiguous, and rejects true and
// false, which are never host names. form is what to write instead.
func (r *reader) text(v value, form string) (string, bool) {
	if r.recordsShape(v, func() shape { return textShape }) {
		return "", false
	}
	if v.node.Kind == yaml.ScalarNode {
		switch v.node.Tag {
		case stringTag, integerTag, floatTag, timestampTag:
			if isPlain(v.node) && yamltext.IsInSmartQuotes(v.node.Value) {
				r.warnf(v, "keeps its smart quotes: write plain ones (\") if they are not part of the text")
			}
			return v.node.Value, true
		}
	}
	if isNull(v.node) {
		form += ", or delete the key"
	}
	r.wrongValue(v, "write "+form)
	return "", false
}

// wrongValue reports a value of the wrong kind. advice is what to write instead.
func (r *reader) wrongValue(v value, advice string) { r.errorf(v, "%s", wrongValue(v.node, advice)) }

func wrongValue(node *yaml.Node, advice string) string {
	if isNull(node) {
		return "the value is missing: " + advice
	}
	return describe(node) + " is not valid here: " + advice
}

// boolean reads true or false. It also accepts yes, no, on and off without quotes, because PyServe reads YAML 1.1,
// where they are booleans.
func (r *reader) boolean(v value) (bool, bool) {
	if r.recordsShape(v, func() shape { return booleanShape }) {
		return false, false
	}
	if v.node.Kind == yaml.ScalarNode && (v.node.Tag == boolTag || v.node.Tag == stringTag) {
		plain := isPlain(v.node)
		switch strings.ToLower(v.node.Value) {
		case "true", "yes", "on":
			if plain {
				return true, true
			}
			r.errorf(v, "%s is text: write true, without quotes", quote(v.node.Value))
			return false, false
		case "false", "no", "off":
			if plain {
				return false, true
			}
			r.errorf(v, "%s is text: write false, without quotes", quote(v.node.Value))
			return false, false
		}
	}
	r.wrongValue(v, "write true or false")
	return false, false
}

// integer reads a decimal whole number within bounds. It accepts quotes, because JSON and templates often produce
// "8080". It rejects 010, which is eight in YAML 1.1 and ten in YAML 1.2.
func (r *reader) integer(v value, least, most uint32) (uint32, bool) {
	n, ok := r.whole(v, uint64(least), uint64(most))
	return uint32(n), ok
}

// whole is integer for 64 bits.
func (r *reader) whole(v value, least, most uint64) (uint64, bool) {
	if r.recordsShape(v, func() shape { return numberShape(least, most) }) {
		return 0, false
	}
	written := v.node.Value
	n, err := strconv.ParseUint(written, 10, 64)
	decimal := err == nil && strconv.FormatUint(n, 10) == written && (v.node.Tag == integerTag || v.node.Tag == stringTag)
	if decimal && n >= least && n <= most {
		return n, true
	}
	form := fmt.Sprintf("write a whole number from %d to %d", least, most)
	isNumber := v.node.Tag == integerTag || v.node.Tag == floatTag
	if meant, ok := meantNumber(written); ok && !decimal && meant >= least && meant <= most {
		form = fmt.Sprintf("write %d", meant)
	}
	switch {
	case v.node.Kind != yaml.ScalarNode:
		r.wrongValue(v, form)
	case decimal || isNumber && (strings.HasPrefix(written, "-") || isRangeError(err)):
		r.errorf(v, "%s is out of range: %s", visible.ShortWord(written), form)
	case isNumber:
		r.errorf(v, "%s is not a plain whole number: %s", visible.ShortWord(written), form)
	default:
		r.wrongValue(v, form)
	}
	return 0, false
}

func isRangeError(err error) bool { return errors.Is(err, strconv.ErrRange) }

func (r *reader) port(v value) (uint32, bool) { return r.integer(v, 1, 65535) }

// duration reads a duration with its unit, within bounds.
func (r *reader) duration(v value, least, most time.Duration) (time.Duration, bool) {
	if r.recordsShape(v, func() shape { return durationShape(least) }) {
		return 0, false
	}
	written := v.node.Value
	if v.node.Kind != yaml.ScalarNode || isNull(v.node) {
		r.wrongValue(v, `write a time with its unit, such as "5s"`)
		return 0, false
	}
	d, ok := parseTime(written)
	switch bare := strings.Trim(written, "0123456789.") == ""; {
	case bare && written != "0" && written != "":
		r.errorf(v, `%s has no unit: write "%ss" for seconds (ms, s, m and h are known)`, visible.ShortWord(written), visible.ShortWord(written))
	case !ok:
		r.errorf(v, `%s is not a time: write a number and its unit (ms, s, m or h), such as "5s"`, quote(written))
	case d < least || d > most:
		r.errorf(v, "%s is out of range: write a time from %s to %s", quote(written), visible.Duration(least), visible.Duration(most))
	default:
		return d, true
	}
	return 0, false
}

// choice reads one of the given words.
func (r *reader) choice(v value, words []string) (string, bool) {
	if r.recordsShape(v, func() shape { return shape{"enum": words} }) {
		return "", false
	}
	form := visible.OneOf(words)
	word, ok := r.text(v, form)
	if !ok {
		return "", false
	}
	for _, known := range words {
		if word == known {
			return word, true
		}
	}
	if guess := visible.Nearest(word, words); guess != "" {
		r.errorf(v, "%s is not valid here: did you mean %s?", quote(word), guess)
	} else {
		r.errorf(v, "%s is not valid here: write %s", quote(word), form)
	}
	return "", false
}
