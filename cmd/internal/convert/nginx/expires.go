package nginx

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

const (
	noCache = "no-cache"
	day     = 24 * 60 * 60
)

var (
	timePart    = regexp.MustCompile(`(\d{1,9})([yMwdhms]|$) *`)
	unitSeconds = map[string]int64{
		"y": 365 * day, "M": 30 * day, "w": 7 * day, "d": day, "h": 60 * 60, "m": 60, "s": 1, "": 1,
	}
)

// expires converts the expires directive for an action that is not an error response. nginx sets
// Cache-Control only on successful responses and redirects.
func (r request) expires(a *model.Action) {
	d := r.scope.find("expires")
	if d == nil || d.Arg(0) == "off" {
		return
	}

	value := cacheControl(strings.Join(d.Args, " "))
	switch {
	case value == "":
		r.Listf(d.Position, "%s: set Cache-Control in files.cache_control or response_headers", d)
	case a.Files != nil:
		a.Files.CacheControl.All = value
		if value == noCache || !r.delegatesIndex() {
			return
		}
		if strings.HasSuffix(a.Files.Index, ".htm") {
			a.Files.CacheControl.HTM = noCache
		} else {
			a.Files.CacheControl.HTML = noCache
		}
	case a.Backends != nil && value != noCache:
		r.Listf(d.Position, "%s: have the backend send Cache-Control: %s, "+
			"because response_headers would also make its errors cacheable", d, value)
	default:
		edit := model.HeaderEdit{Op: model.Set, Name: "Cache-Control", Value: model.Literal(value)}
		a.Response = append(a.Response, edit)
	}
}

// cacheControl returns the header value for the arguments of expires, or "" unless they are a
// fixed lifetime.
func cacheControl(text string) string {
	switch text {
	case "epoch":
		return noCache
	case "max":
		text = "10y"
	}
	lifetime, negative := strings.CutPrefix(strings.TrimPrefix(text, "+"), "-")
	if lifetime == "" || timePart.ReplaceAllString(lifetime, "") != "" {
		return ""
	}

	var seconds int64
	for _, part := range timePart.FindAllStringSubmatch(lifetime, -1) {
		count, _ := strconv.ParseInt(part[1], 10, 64)
		seconds += count * unitSeconds[part[2]]
	}
	if negative && seconds > 0 {
		return noCache
	}
	return fmt.Sprint("max-age=", seconds)
}

// delegatesIndex reports whether nginx may serve this block's index.html from another location,
// whose expires then applies. Single-page applications use that to keep their page fresh.
func (r request) delegatesIndex() bool {
	own := locationOf(r.block)
	switch {
	case fallsBackOutside(r.own("try_files"), own.path):
		return true
	case own.modifier == "=":
		return strings.HasSuffix(own.path, "/")
	case own.isRegex() && strings.Contains(own.path, `\.`): // matches files, not directories
		return false
	}

	others := slices.Concat(r.server.scope.own("location"), r.scope.own("location"))
	return slices.ContainsFunc(others, func(d *directive) bool {
		l := locationOf(d)
		return l.isRegex() && strings.Contains(l.path, "htm") || strings.Contains(l.path, "/index.htm")
	})
}
