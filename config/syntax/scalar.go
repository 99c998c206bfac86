package syntax

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax/yamltext"
	"github.com/pyserve/pyserve/config/visible"
)

// YAML tags, explicit or inferred.
const (
	nullTag      = "!!null"
	BoolTag      = "!!bool"
	StringTag    = "!!str"
	IntegerTag   = "!!int"
	floatTag     = "!!float"
	timestampTag = "!!timestamp"
	sequenceTag  = "!!seq"
	mappingTag   = "!!map"
	mergeTag     = "!!merge"
)

func IsNull(node *yaml.Node) bool { return node.Kind == yaml.ScalarNode && node.Tag == nullTag }

// isPlain reports whether a scalar is unquoted.
func isPlain(node *yaml.Node) bool {
	return node.Style&(yaml.DoubleQuotedStyle|yaml.SingleQuotedStyle|yaml.LiteralStyle|yaml.FoldedStyle) == 0
}

// describe returns a short description of a node for error messages, such as "a list" or the quoted scalar
// value.
func describe(node *yaml.Node) string {
	switch {
	case node.Kind == yaml.MappingNode:
		return "a mapping"
	case node.Kind == yaml.SequenceNode:
		return "a list"
	case IsNull(node):
		return "nothing"
	default:
		return visible.Quote(node.Value)
	}
}

// Text reads a string. It accepts numbers, as in `server_name: 10`, but not booleans. form describes the
// expected value.
func (r *Reader) Text(v Value, form string) (string, bool) {
	if r.RecordsShape(v, func() Shape { return TextShape }) {
		return "", false
	}
	r.observe(v, AsText)
	if v.Node.Kind == yaml.ScalarNode {
		switch v.Node.Tag {
		case StringTag, IntegerTag, floatTag, timestampTag:
			if isPlain(v.Node) && yamltext.IsInSmartQuotes(v.Node.Value) {
				r.Warnf(v, "contains literal smart quotes: use ASCII quotes (\") if they are not part of the text")
			}
			return v.Node.Value, true
		}
	}
	if IsNull(v.Node) {
		form += "; set it or remove the key"
	}
	r.WrongValue(v, "expected "+form)
	return "", false
}

// IsBoolForText reports whether v is a boolean where a string is expected.
func (r *Reader) IsBoolForText(v Value) bool {
	r.observe(v, AsText)
	return v.Node.Tag == BoolTag
}

// WrongValue reports a value of the wrong type, followed by advice.
func (r *Reader) WrongValue(v Value, advice string) {
	r.Errorf(v, "%s", WrongValueMessage(v.Node, advice))
}

func WrongValueMessage(node *yaml.Node, advice string) string {
	if IsNull(node) {
		return "missing value: " + advice
	}
	return describe(node) + " is not valid here: " + advice
}

// Bool reads a boolean. It accepts unquoted yes, no, on and off, because the Python server reads YAML 1.1.
func (r *Reader) Bool(v Value) (bool, bool) {
	if r.RecordsShape(v, func() Shape { return BooleanShape }) {
		return false, false
	}
	if v.Node.Kind == yaml.ScalarNode && (v.Node.Tag == BoolTag || v.Node.Tag == StringTag) {
		plain := isPlain(v.Node)
		switch strings.ToLower(v.Node.Value) {
		case "true", "yes", "on":
			if plain {
				return true, true
			}
			r.Errorf(v, "%s is a string: use true without quotes", visible.Quote(v.Node.Value))
			return false, false
		case "false", "no", "off":
			if plain {
				return false, true
			}
			r.Errorf(v, "%s is a string: use false without quotes", visible.Quote(v.Node.Value))
			return false, false
		}
	}
	r.WrongValue(v, "expected true or false")
	return false, false
}

// Uint32 reads a decimal integer within bounds. It accepts quotes, which JSON and templates often produce,
// and rejects 010, which is 8 in YAML 1.1 and 10 in YAML 1.2.
func (r *Reader) Uint32(v Value, least, most uint32) (uint32, bool) {
	n, ok := r.Uint64(v, uint64(least), uint64(most))
	return uint32(n), ok
}

// Uint64 is the 64-bit form of [Reader.Uint32].
func (r *Reader) Uint64(v Value, least, most uint64) (uint64, bool) {
	if r.RecordsShape(v, func() Shape { return NumberShape(least, most) }) {
		return 0, false
	}
	written := v.Node.Value
	n, err := strconv.ParseUint(written, 10, 64)
	decimal := err == nil && strconv.FormatUint(n, 10) == written && (v.Node.Tag == IntegerTag || v.Node.Tag == StringTag)
	if decimal && n >= least && n <= most {
		return n, true
	}
	form := fmt.Sprintf("expected an integer from %d to %d", least, most)
	isNumber := v.Node.Tag == IntegerTag || v.Node.Tag == floatTag
	if meant, ok := guessNumber(written); ok && !decimal && meant >= least && meant <= most {
		form = fmt.Sprintf("use %d", meant)
	}
	switch {
	case v.Node.Kind != yaml.ScalarNode:
		r.WrongValue(v, form)
	case decimal || isNumber && (strings.HasPrefix(written, "-") || isRangeError(err)):
		r.Errorf(v, "%s is out of range: %s", visible.ShortWord(written), form)
	case isNumber:
		r.Errorf(v, "%s is not a plain decimal integer: %s", visible.ShortWord(written), form)
	default:
		r.WrongValue(v, form)
	}
	return 0, false
}

func isRangeError(err error) bool { return errors.Is(err, strconv.ErrRange) }

func (r *Reader) Port(v Value) (uint32, bool) { return r.Uint32(v, 1, 65535) }

// Duration reads a duration with a unit, such as "5s", and validates that it is between least and most.
func (r *Reader) Duration(v Value, least, most time.Duration) (time.Duration, bool) {
	if r.RecordsShape(v, func() Shape { return durationShape(least) }) {
		return 0, false
	}
	written := v.Node.Value
	if v.Node.Kind != yaml.ScalarNode || IsNull(v.Node) {
		r.WrongValue(v, `expected a duration with a unit, such as "5s"`)
		return 0, false
	}
	d, ok := parseTime(written)
	switch bare := strings.Trim(written, "0123456789.") == ""; {
	case bare && written != "0" && written != "":
		r.Errorf(v, `%s has no unit: use "%ss" for seconds (valid units are ms, s, m and h)`,
			visible.ShortWord(written), visible.ShortWord(written))
	case !ok:
		r.Errorf(v, `%s is not a duration: expected a number and a unit (ms, s, m or h), such as "5s"`,
			visible.Quote(written))
	case d < least || d > most:
		r.Errorf(v, "%s is out of range: expected a duration from %s to %s",
			visible.Quote(written), visible.Duration(least), visible.Duration(most))
	default:
		return d, true
	}
	return 0, false
}

// Choice reads one of the given words.
func (r *Reader) Choice(v Value, words []string) (string, bool) {
	if r.RecordsShape(v, func() Shape { return Shape{"enum": words} }) {
		return "", false
	}
	form := visible.OneOf(words)
	word, ok := r.Text(v, form)
	if !ok {
		return "", false
	}
	for _, known := range words {
		if word == known {
			return word, true
		}
	}
	if guess := visible.Nearest(word, words); guess != "" {
		r.Errorf(v, "%s is not valid here: did you mean %s?", visible.Quote(word), guess)
	} else {
		r.Errorf(v, "%s is not valid here: expected %s", visible.Quote(word), form)
	}
	return "", false
}

// CountInto reads an integer from 0 to most into *into.
func (r *Reader) CountInto(v Value, most uint32, into *uint32) {
	if n, ok := r.Uint32(v, 0, most); ok {
		*into = n
	}
}

func (r *Reader) DurationInto(v Value, least, most time.Duration, into **durationpb.Duration) {
	if d, ok := r.Duration(v, least, most); ok {
		*into = durationpb.New(d)
	}
}
