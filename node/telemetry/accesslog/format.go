package accesslog

import (
	"net/netip"
	"strconv"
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
	layout string
	second int64
	text   []byte // empty before the first use
}

func (c *timeCache) append(dst []byte, second int64) []byte {
	if len(c.text) == 0 || second != c.second {
		c.text, c.second = time.Unix(second, 0).UTC().AppendFormat(c.text[:0], c.layout), second
	}
	return append(dst, c.text...)
}

// formatter formats records as lines. It is not safe for concurrent use.
type formatter struct {
	timeCache timeCache
	fields    []field
	line      func(f *formatter, dst []byte, r *record) []byte
}

// newFormatter returns a formatter for f. Text with explicit field names produces name=value pairs.
func newFormatter(f Format, names []string) formatter {
	switch {
	case f == JSON:
		return formatter{timeCache{layout: jsonTime}, chosen(names), (*formatter).appendJSON}
	case len(names) > 0:
		return formatter{timeCache{layout: jsonTime}, chosen(names), (*formatter).appendPairs}
	}
	return formatter{timeCache{layout: textTime}, nil, (*formatter).appendText}
}

func (f *formatter) append(dst []byte, r *record) []byte { return f.line(f, dst, r) }

func (f *formatter) appendText(dst []byte, r *record) []byte {
	dst = appendTextClient(dst, r)
	dst = appendText(append(dst, " - "...), r.user, &unescapedInWord)
	dst = f.timeCache.append(append(dst, " ["...), r.seconds)
	dst = appendText(append(dst, `] "`...), r.method, &unescapedInWord)
	dst = appendText(append(dst, ' '), r.target, &unescapedInWord)
	dst = appendText(append(dst, ' '), r.proto, &unescapedInWord)
	dst = appendStatus(append(dst, `" `...), r.status)
	dst = strconv.AppendInt(append(dst, ' '), r.sent, 10)
	dst = appendText(append(dst, ` "`...), r.referer, &unescaped)
	dst = appendText(append(dst, `" "`...), r.userAgent, &unescaped)
	dst = appendText(append(dst, `" host="`...), r.host, &unescaped)
	dst = appendText(append(dst, `" route="`...), r.route, &unescaped)
	dst = appendText(append(dst, `" backend="`...), r.backend, &unescaped)
	dst = appendText(append(dst, `" request_id="`...), r.id, &unescaped)
	dst = appendText(append(dst, `" class="`...), r.class, &unescaped)
	dst = appendSeconds(append(dst, `" took=`...), r.took)
	dst = appendSeconds(append(dst, ` upstream_took=`...), r.upstreamTook)
	dst = strconv.AppendInt(append(dst, ` received=`...), r.received, 10)
	dst = strconv.AppendInt(append(dst, ` retries=`...), r.retries, 10)
	dst = strconv.AppendInt(append(dst, ` part=`...), r.part, 10)
	dst = appendText(append(dst, ` grpc_status=`...), r.grpcStatus, &unescapedInWord)
	dst = appendText(append(dst, ` listener=`...), r.listener, &unescapedInWord)
	dst = appendText(append(dst, ` trace_id=`...), r.traceID, &unescapedInWord)
	if len(r.cache.bytes) > 0 {
		dst = appendText(append(dst, ` cache=`...), r.cache, &unescapedInWord)
	}
	if len(r.endpoint.bytes) > 0 && string(r.endpoint.bytes) != string(r.backend.bytes) {
		dst = appendText(append(dst, ` endpoint=`...), r.endpoint, &unescapedInWord)
	}
	return append(dst, '\n')
}

// appendPairs appends the selected fields as name=value pairs, quoting strings.
func (f *formatter) appendPairs(dst []byte, r *record) []byte {
	for i := range f.fields {
		c := &f.fields[i]
		if i > 0 {
			dst = append(dst, ' ')
		}
		dst = append(append(dst, c.name...), '=')
		switch {
		case c.name == "time":
			dst = f.appendTime(dst, r)
		case c.name == "client":
			dst = appendTextClient(dst, r)
		case c.text != nil:
			dst = append(appendText(append(dst, '"'), *c.text(r), &unescaped), '"')
		default:
			dst = c.append(dst, r)
		}
	}
	return append(dst, '\n')
}

func (f *formatter) appendTime(dst []byte, r *record) []byte {
	return append(appendFraction(f.timeCache.append(dst, r.seconds), r.nanoseconds/1000), 'Z')
}

// appendTextClient appends the client address. It escapes the zone, which is an arbitrary interface name.
func appendTextClient(dst []byte, r *record) []byte {
	if !r.client.IsValid() {
		return append(dst, '-')
	}
	dst = r.client.AppendTo(dst)
	if len(r.zone.bytes) > 0 {
		dst = appendText(append(dst, '%'), r.zone, &unescapedInWord)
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
func appendText(dst []byte, v value, allowed *[256]bool) []byte {
	if len(v.bytes) == 0 && !v.truncated {
		return append(dst, '-')
	}
	from := 0
	for i, c := range v.bytes {
		if allowed[c] {
			continue
		}
		dst = append(dst, v.bytes[from:i]...)
		dst = append(dst, '\\', 'x', hexDigits[c>>4], hexDigits[c&0xf])
		from = i + 1
	}
	return appendTruncationMark(append(dst, v.bytes[from:]...), v)
}

func appendTruncationMark(dst []byte, v value) []byte {
	if v.truncated {
		return append(dst, truncationMark...)
	}
	return dst
}

func (f *formatter) appendJSON(dst []byte, r *record) []byte {
	dst = append(dst, '{')
	for i := range f.fields {
		c := &f.fields[i]
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = append(append(append(dst, '"'), c.name...), `":`...)
		if c.append != nil {
			dst = c.append(dst, r)
			continue
		}
		dst = append(dst, '"')
		switch c.name {
		case "time":
			dst = f.appendTime(dst, r)
		case "client":
			dst = appendJSONClient(dst, r)
		default:
			dst = appendJSON(dst, *c.text(r))
		}
		dst = append(dst, '"')
	}
	return append(dst, '}', '\n')
}

func appendJSONClient(dst []byte, r *record) []byte {
	if r.client == (netip.Addr{}) {
		return dst
	}
	dst = r.client.AppendTo(dst)
	if len(r.zone.bytes) > 0 {
		dst = appendJSON(append(dst, '%'), r.zone)
	}
	return dst
}

// appendJSON appends v, escaping non-printable characters and those required by RFC 8259 section 7.
func appendJSON(dst []byte, v value) []byte {
	from := 0
	for i := 0; i < len(v.bytes); {
		if unescaped[v.bytes[i]] {
			i++
			continue
		}
		r, size := utf8.DecodeRune(v.bytes[i:])
		if size > 1 && strconv.IsPrint(r) {
			i += size
			continue
		}
		dst = append(dst, v.bytes[from:i]...)
		dst = appendJSONRune(dst, r)
		i += size
		from = i
	}
	return appendTruncationMark(append(dst, v.bytes[from:]...), v)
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
