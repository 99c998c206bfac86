package syntax

import (
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// timeWords lists the lowercase units that time.ParseDuration lacks.
var timeWords = map[string]time.Duration{
	"msec": time.Millisecond, "msecs": time.Millisecond, "millisecond": time.Millisecond, "milliseconds": time.Millisecond,
	"sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"hr": time.Hour, "hrs": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": 24 * time.Hour, "day": 24 * time.Hour, "days": 24 * time.Hour,
}

const (
	timeNumber = `([0-9]+(?:\.[0-9]*)?|\.[0-9]+)`
	timeUnit   = `(ns|us|µs|ms|s|m|h|d|msecs?|milliseconds?|secs?|seconds?|mins?|minutes?|hrs?|hours?|days?)`
)

var timePart = regexp.MustCompile(`^` + timeNumber + ` *(µs|[A-Za-z]+) *`)

// parseTime parses a duration such as "1m30s" or "1 minute 30 seconds".
func parseTime(text string) (time.Duration, bool) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, true
	}
	total := 0.0
	for rest := text; rest != ""; {
		m := timePart.FindStringSubmatch(rest)
		if m == nil {
			return 0, false
		}
		unit := timeWords[m[2]]
		if len(m[2]) > 2 {
			unit = timeWords[strings.ToLower(m[2])]
		}
		if one, err := time.ParseDuration("1" + m[2]); unit == 0 && err == nil {
			unit = one
		}
		n, err := strconv.ParseFloat(m[1], 64)
		if err != nil || unit == 0 {
			return 0, false
		}
		total += n * float64(unit)
		rest = rest[len(m[0]):]
	}
	if total >= math.MaxInt64 {
		return math.MaxInt64, true
	}
	return time.Duration(math.Round(total)), text != ""
}

var (
	thousands  = regexp.MustCompile(`^[0-9]{1,3}([_,' ][0-9]{3})+$`)
	aroundPort = regexp.MustCompile(`^[ :+]*([1-9][0-9_]*)(;|,|\.0|/tcp|/udp)? *$`)
	dotted     = regexp.MustCompile(`\.[0-9]{3}$`)
)

// guessNumber guesses the intended value of a number such as 8_080 or 1e3. It rejects the ambiguous 010 and
// 10.000.
func guessNumber(text string) (uint64, bool) {
	if dotted.MatchString(text) {
		return 0, false
	}
	if thousands.MatchString(text) {
		text = strings.NewReplacer("_", "", ",", "", "'", "", " ", "").Replace(text)
	} else if m := aroundPort.FindStringSubmatch(text); m != nil {
		text = strings.ReplaceAll(m[1], "_", "")
	}
	if n, err := strconv.ParseUint(text, 0, 64); err == nil &&
		(text[0] != '0' || len(text) > 1 && strings.IndexByte("xXoObB", text[1]) >= 0) {
		return n, true
	}
	const exact = 1 << 53 // largest integer that a float64 represents exactly
	f, err := strconv.ParseFloat(text, 64)
	isFloat := err == nil && f >= 0 && f <= exact && f == math.Trunc(f) && strings.ContainsAny(text, "eE.")
	return uint64(max(0, min(f, exact))), isFloat
}

// byteUnits lists the unit prefixes in increasing order.
const byteUnits = "kmgt"

var (
	byteSize     = regexp.MustCompile(`^([0-9]{1,15})(?:\.[0-9]+)? *([A-Za-z]+)$`)
	clearUnit    = regexp.MustCompile(`(?i)^([kmgt])ib?$`)
	ambiguousOne = regexp.MustCompile(`(?i)^([kmgt])b?$`)
)

// Bytes reads a size with an optional unit. It rejects 10MB, which may mean 10^7 or 10*2^20 bytes.
func (r *Reader) Bytes(v Value, least, most uint64) (uint64, bool) {
	if r.RecordsShape(v, func() Shape {
		return Shape{"anyOf": []Shape{NumberShape(least, most),
			{"type": "string", "pattern": `^[0-9]+ *([Bb]|[Bb]ytes?|[KMGTkmgt][Ii][Bb]?)$`}}}
	}) {
		return 0, false
	}
	m := byteSize.FindStringSubmatch(v.Node.Value)
	if v.Node.Kind != yaml.ScalarNode || m == nil {
		return r.Uint64(v, least, most)
	}
	if strings.Contains(m[0], ".") {
		r.Errorf(v, `%s is not an integer: expected a value such as 10485760 or "10MiB"`, visible.Quote(v.Node.Value))
		return 0, false
	}
	n, _ := strconv.ParseUint(m[1], 10, 64)
	times := func(unit string, base uint64) uint64 {
		for range strings.Index(byteUnits, strings.ToLower(unit[:1])) + 1 {
			if n > math.MaxUint64/base {
				return math.MaxUint64
			}
			n *= base
		}
		return n
	}
	switch unit := m[2]; {
	case clearUnit.MatchString(unit):
		n = times(unit, 1024)
	case ambiguousOne.MatchString(unit):
		written := n
		decimal := times(unit, 1000)
		n = written
		r.Errorf(v, `%s is ambiguous (%d or %d bytes): use a byte count, or "%d%siB"`,
			visible.Quote(v.Node.Value), decimal, times(unit, 1024), written, strings.ToUpper(unit[:1]))
		return 0, false
	case !strings.EqualFold(unit, "b") && !strings.EqualFold(unit, "byte") && !strings.EqualFold(unit, "bytes"):
		r.Errorf(v, `%s is not a byte size: expected a value such as 10485760 or "10MiB"`, visible.Quote(v.Node.Value))
		return 0, false
	}
	if n < least || n > most {
		r.Errorf(v, "%s is out of range: expected a number of bytes from %d to %d",
			visible.Quote(v.Node.Value), least, most)
		return 0, false
	}
	return n, true
}
