package errorpage

import (
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// defaultTypes are the media types of the default error bodies. The first is for clients without a preference.
var defaultTypes = [...]string{"text/plain", "application/json", "text/html"}

// Accept returns a request's Accept headers as one list.
func Accept(r *http1.Request) string {
	var list []string
	for i := r.Find(http1.Accept, 0); i >= 0; i = r.Find(http1.Accept, i+1) {
		list = append(list, string(r.Value(i)))
	}
	return strings.Join(list, ",")
}

// AcceptIn is like Accept, but for a request head that could not be parsed.
func AcceptIn(head []byte) string {
	var list []string
	begun := false // empty lines may precede a head (RFC 9112 section 2.2)
	for line := range strings.Lines(string(head)) {
		line = strings.TrimRight(line, "\r\n")
		if line == "" && begun {
			break
		}
		begun = begun || line != ""
		if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, "Accept") {
			list = append(list, value)
		}
	}
	return strings.Join(list, ",")
}

// preferred returns the media type with the highest quality in accept (RFC 9110 section 12.5.1). If the client
// has no preference, it returns the default media type passed in first. Ties go to an explicit type over a
// wildcard, and then to the type listed earlier, because many JSON clients send "application/json, text/plain,
// */*".
func preferred(accept, first string) string {
	ranges := parseAccept(accept)
	best, chosen := acceptRange{}, first
	for _, kind := range [...]string{first, defaultTypes[0], defaultTypes[1], defaultTypes[2]} {
		if match, ok := bestRange(ranges, kind); ok && match.quality > 0 && match.before(best) {
			best, chosen = match, kind
		}
	}
	return chosen
}

// acceptRange is one element of Accept.
type acceptRange struct {
	kind     string
	quality  float64
	specific int // 2: type and subtype, 1: type/*, 0: */*
	place    int // position in the list, from 1
}

// before reports whether the client prefers media range a to b. The zero value is least preferred.
func (a acceptRange) before(b acceptRange) bool {
	if a.quality != b.quality {
		return a.quality > b.quality
	}
	if a.specific != b.specific {
		return a.specific > b.specific
	}
	return b.place == 0 || a.place < b.place
}

func parseAccept(list string) []acceptRange {
	var out []acceptRange
	for element := range strings.SplitSeq(list, ",") {
		kind, parameters, _ := strings.Cut(element, ";")
		a := acceptRange{kind: strings.ToLower(strings.TrimSpace(kind)), quality: 1, specific: 2, place: len(out) + 1}
		switch {
		case a.kind == "":
			continue
		case a.kind == "*/*":
			a.specific = 0
		case strings.HasSuffix(a.kind, "/*"):
			a.specific = 1
		}
		for parameter := range strings.SplitSeq(parameters, ";") {
			name, value, _ := strings.Cut(parameter, "=")
			if strings.EqualFold(strings.TrimSpace(name), "q") {
				quality, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
				if err != nil || !(quality >= 0 && quality <= 1) {
					quality = 0
				}
				a.quality = quality
			}
		}
		out = append(out, a)
	}
	return out
}

// bestRange returns the most specific media range that matches kind. A specific range takes precedence over a
// wildcard, regardless of their quality values.
func bestRange(ranges []acceptRange, kind string) (best acceptRange, ok bool) {
	major, _, _ := strings.Cut(kind, "/")
	for _, a := range ranges {
		if a.kind != kind && a.kind != major+"/*" && a.kind != "*/*" {
			continue
		}
		if !ok || a.specific > best.specific {
			best, ok = a, true
		}
	}
	return best, ok
}
