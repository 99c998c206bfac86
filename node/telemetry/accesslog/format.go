package accesslog

import (
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Format is a line format; see the package comment.
type Format uint8

const (
	Text Format = iota
	JSON
)

// truncationMark is appended to truncated values.
const truncationMark = "…"

const (
	textTime = "02/Jan/2006:15:04:05 -0700"
	jsonTime = "2006-01-02T15:04:05"
)

const hexDigits = "0123456789abcdef"

// unescaped and unescapedInWord mark the bytes that need no escaping in quoted and unquoted fields,
// respectively.
var unescaped, unescapedInWord = func() (quoted, word [256]bool) {
	for c := ' '; c <= '~'; c++ {
		quoted[c] = c != '"' && c != '\\'
		word[c] = quoted[c] && c != ' '
	}
	return quoted, word
}()

// timeCache caches the last formatted timestamp, because many entries fall within the same second.
type timeCache struct {
	second int64
	text   []byte // empty before the first use
}

// append appends t without its fraction of a second. All calls must have the same layout.
func (c *timeCache) append(dst []byte, t time.Time, layout string) []byte {
	if len(c.text) == 0 || t.Unix() != c.second {
		c.text = t.UTC().AppendFormat(c.text[:0], layout)
		c.second = t.Unix()
	}
	return append(dst, c.text...)
}

// lineBuffer is the mutable state for formatting a line. It must be used with only one formatter.
type lineBuffer struct {
	line []byte
	time timeCache
}

// textLayout is the fixed part of a Text line. The other fields follow as name=value pairs, unless they are empty or zero.
const textLayout = `{client} - {user} [{time}] "{method} {target} {proto}" {status} {sent} "{referer}" "{user_agent}" ` +
	`host="{host}" route="{route}" backend="{backend}" request_id="{request_id}" class="{class}" took={took} ` +
	`upstream_took={upstream_took} received={received} retries={retries} part={part} grpc_status={grpc_status} ` +
	`listener={listener} trace_id={trace_id}`

// formatter formats entries as lines. It is immutable.
type formatter struct {
	maxValue int // see Options.MaxValue
	json     bool
	combined bool // the line starts with textLayout
	columns  []column
	end      string
}

// column is a field in a line.
type column struct {
	prefix   string // the literal text before the value
	index    int    // in fields
	kind     kind
	offset   uintptr    // in Entry
	allowed  *[256]bool // the bytes that Text does not escape
	optional bool
}

func newColumn(prefix string, index int) column {
	f := fields[index]
	return column{prefix: prefix, index: index, kind: f.kind, offset: f.offset, allowed: &unescapedInWord}
}

// number returns the value of a numeric column.
func (c *column) number(e *Entry) int64 {
	if c.kind == intKind {
		return int64(load[int](e, c.offset))
	}
	return load[int64](e, c.offset)
}

// isEmpty reports whether an optional column has nothing to show.
func (c *column) isEmpty(e *Entry) bool {
	if c.kind != textKind {
		return c.number(e) == 0
	}
	return load[string](e, c.offset) == "" || c.index == endpointField && e.Endpoint == e.Backend
}

var statusField, endpointField = fieldIndex("status"), fieldIndex("endpoint")

// newFormatter returns a formatter for the named fields, or for the format's defaults. Text with explicit field names
// produces name=value pairs.
func newFormatter(format Format, names []string, maxValue int) formatter {
	f := formatter{maxValue: maxValue, json: format == JSON}
	layout := textLayout
	switch {
	case f.json && len(names) == 0:
		layout = jsonLayout(fieldNames())
	case f.json:
		layout = jsonLayout(names)
	case len(names) > 0:
		layout = pairsLayout(names)
	default:
		f.combined = true
	}
	start := 0
	for _, m := range regexp.MustCompile(`\{(\w+)\}`).FindAllStringSubmatchIndex(layout, -1) {
		i := fieldIndex(layout[m[2]:m[3]])
		c := newColumn(layout[start:m[0]], i)
		if start = m[1]; strings.HasSuffix(c.prefix, `"`) && strings.HasPrefix(layout[start:], `"`) {
			c.allowed = &unescaped
		}
		f.columns = append(f.columns, c)
	}
	f.end = layout[start:] + "\n"
	for i, field := range fields {
		if f.combined && !strings.Contains(layout, "{"+field.name+"}") {
			c := newColumn(" "+field.name+"=", i)
			c.optional = true
			f.columns = append(f.columns, c)
		}
	}
	return f
}

func jsonLayout(names []string) string {
	members := make([]string, len(names))
	for i, name := range names {
		members[i] = `"` + name + `":` + placeholder(name, textKind, timeKind, clientKind)
	}
	return "{" + strings.Join(members, ",") + "}"
}

func pairsLayout(names []string) string {
	pairs := make([]string, len(names))
	for i, name := range names {
		pairs[i] = name + "=" + placeholder(name, textKind)
	}
	return strings.Join(pairs, " ")
}

// placeholder returns a field's placeholder in a layout, in quotes if the field has one of the given kinds.
func placeholder(name string, quoted ...kind) string {
	if slices.Contains(quoted, fields[fieldIndex(name)].kind) {
		return `"{` + name + `}"`
	}
	return "{" + name + "}"
}

// format returns the line for e, which is valid until buf is used again.
func (f *formatter) format(buf *lineBuffer, e *Entry) []byte {
	dst := buf.line[:0]
	for i := range f.columns {
		c := &f.columns[i]
		if c.optional && c.isEmpty(e) {
			continue
		}

		dst = append(dst, c.prefix...)
		switch {
		case c.kind == textKind:
			dst = f.appendValue(dst, load[string](e, c.offset), c.allowed)
		case c.kind == durationKind:
			dst = appendSeconds(dst, time.Duration(c.number(e)))
		case c.kind == timeKind && f.combined:
			dst = buf.time.append(dst, e.Time, textTime)
		case c.kind == timeKind:
			dst = buf.time.append(dst, e.Time, jsonTime)
			dst = append(appendFraction(dst, int64(e.Time.Nanosecond()/1000)), 'Z')
		case c.kind == clientKind:
			dst = f.appendClient(dst, e.Client.Unmap())
		case c.index == statusField && f.combined:
			dst = appendStatus(dst, c.number(e))
		default:
			dst = strconv.AppendInt(dst, c.number(e), 10)
		}
	}
	buf.line = append(dst, f.end...)
	return buf.line
}

// appendValue appends v, escaped and truncated. allowed marks the bytes that Text does not escape.
func (f *formatter) appendValue(dst []byte, v string, allowed *[256]bool) []byte {
	truncated := len(v) > f.maxValue
	if truncated {
		v = v[:truncateAt(v, f.maxValue)]
	}

	switch {
	case f.json:
		dst = appendJSON(dst, v)
	case v == "" && !truncated:
		dst = append(dst, '-')
	default:
		dst = appendText(dst, v, allowed)
	}
	if truncated {
		dst = append(dst, truncationMark...)
	}
	return dst
}

// truncateAt returns limit, reduced by up to three bytes to avoid splitting a rune.
func truncateAt(v string, limit int) int {
	end := limit
	for end > 0 && end > limit-utf8.UTFMax+1 && !utf8.RuneStart(v[end]) {
		end--
	}
	if v[end] < utf8.RuneSelf || !utf8.RuneStart(v[end]) {
		return limit // no valid character crosses the limit
	}
	return end
}

// appendClient appends the client address. It escapes the zone, which is an arbitrary interface name.
func (f *formatter) appendClient(dst []byte, client netip.Addr) []byte {
	if !client.IsValid() {
		return f.appendValue(dst, "", &unescapedInWord)
	}
	dst = client.WithZone("").AppendTo(dst)
	if zone := client.Zone(); zone != "" {
		dst = f.appendValue(append(dst, '%'), zone, &unescapedInWord)
	}
	return dst
}

// appendStatus pads the status to three digits, as parsers of the combined format expect.
func appendStatus(dst []byte, status int64) []byte {
	for unit := int64(100); unit > 1 && status >= 0 && status < unit; unit /= 10 {
		dst = append(dst, '0')
	}
	return strconv.AppendInt(dst, status, 10)
}

// appendText appends v, escaping bytes that are not in allowed.
func appendText(dst []byte, v string, allowed *[256]bool) []byte {
	from := 0
	for i := range len(v) {
		c := v[i]
		if allowed[c] {
			continue
		}
		dst = append(dst, v[from:i]...)
		dst = append(dst, '\\', 'x', hexDigits[c>>4], hexDigits[c&0xf])
		from = i + 1
	}
	return append(dst, v[from:]...)
}

// appendJSON appends v, escaping non-printable characters and those required by RFC 8259 section 7.
func appendJSON(dst []byte, v string) []byte {
	from := 0
	for i := 0; i < len(v); {
		if unescaped[v[i]] {
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(v[i:])
		if size > 1 && strconv.IsPrint(r) {
			i += size
			continue
		}
		dst = append(dst, v[from:i]...)
		dst = appendJSONRune(dst, r)
		i += size
		from = i
	}
	return append(dst, v[from:]...)
}

// appendJSONRune escapes r, which is utf8.RuneError for invalid UTF-8.
func appendJSONRune(dst []byte, r rune) []byte {
	switch {
	case r == '"' || r == '\\':
		return append(dst, '\\', byte(r))
	case r > 0xffff:
		// A UTF-16 surrogate pair (RFC 8259 section 7).
		r -= 0x10000
		return appendHex4(appendHex4(dst, 0xd800|r>>10), 0xdc00|r&0x3ff)
	}
	return appendHex4(dst, r)
}

func appendHex4(dst []byte, r rune) []byte {
	return append(dst, '\\', 'u', hexDigits[r>>12&0xf], hexDigits[r>>8&0xf], hexDigits[r>>4&0xf], hexDigits[r&0xf])
}

// appendSeconds writes d in seconds with microsecond precision.
func appendSeconds(dst []byte, d time.Duration) []byte {
	micros := int64(d / time.Microsecond)
	if micros < 0 {
		dst, micros = append(dst, '-'), -micros
	}
	return appendFraction(strconv.AppendInt(dst, micros/1e6, 10), micros%1e6)
}

func appendFraction(dst []byte, millionths int64) []byte {
	dst = append(dst, '.')
	for unit := int64(100_000); unit > 0; unit /= 10 {
		dst = append(dst, byte('0'+millionths/unit%10))
	}
	return dst
}
