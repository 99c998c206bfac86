package translate

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
)

// mapping is a section of a config.
type mapping = map[string]any

// literal protects a user's text from template expansion.
func literal(text string) mapping { return mapping{"literal": text} }

// plainScalar matches strings that YAML reads as strings without quotes. Shorter words include true, null and off.
var plainScalar = regexp.MustCompile(`^(?:/[\w./-]*|[a-z][\w./-]{5,}|[a-z]+[_./-][\w./-]*)$`)

// plainKey matches keys that need no quotes.
var plainKey = regexp.MustCompile(`^[a-z][a-z0-9_-]*$`)

// flow formats a value as one line of ASCII YAML. Keys are sorted.
func flow(value any) string {
	switch v := reflect.ValueOf(value); v.Kind() {
	case reflect.Invalid:
		return "null"
	case reflect.String:
		if plainScalar.MatchString(v.String()) {
			return v.String()
		}
		return strconv.QuoteToASCII(v.String()) // YAML has all of Go's escapes
	case reflect.Map:
		return "{" + strings.TrimPrefix(pairs(value.(mapping)), ", ") + "}"
	case reflect.Slice:
		items := make([]string, v.Len())
		for i := range items {
			items[i] = flow(v.Index(i).Interface())
		}
		return "[" + strings.Join(items, ", ") + "]"
	case reflect.Float64:
		return strconv.FormatFloat(v.Float(), 'f', -1, 64)
	}
	return fmt.Sprint(value)
}

// pairs formats the entries of a flow mapping, each preceded by a comma.
func pairs(m mapping) string {
	var b strings.Builder
	for _, key := range slices.Sorted(maps.Keys(m)) {
		text := key
		if !plainKey.MatchString(key) || key == "null" {
			text = strconv.QuoteToASCII(key)
		}
		b.WriteString(", " + text + ": " + flow(m[key]))
	}
	return b.String()
}

// routeDefaults turns off what Gateway API does not expect of a proxy. Readiness replaces health checks, and the idle
// timeout suits event streams.
const routeDefaults = "{strip_path: false, rewrite_redirects: false, preserve_host: true, health_check: {type: none}, " +
	"timeouts: {idle: " + idleTimeout + "}}"

const idleTimeout = "5m"

// routePath is the key path of the route in the problems of parseRoute.
const routePath = "server.reverse_proxy[0]"

// parseRoute returns the problems in the keys of one HTTP route. It assumes that the Gateway has
// trusted proxies.
func parseRoute(keys string, files map[string][]byte) config.Problems {
	return parse("server: {trusted_proxies: [192.0.2.1], defaults: "+routeDefaults+", reverse_proxy: [{name: route"+keys+"}]}", files)
}

// checkRoute validates the keys of one HTTP route.
func checkRoute(keys string, files map[string][]byte) error {
	return firstError(parseRoute(keys, files), routePath)
}

// check validates a config.
func check(text, root string, files map[string][]byte) error {
	return firstError(parse(text, files), root)
}

func parse(text string, files map[string][]byte) config.Problems {
	_, problems := parseWith(text, fileIn(files))
	return problems
}

func parseWith(text string, file func(name string) ([]byte, bool)) (*model.Resources, config.Problems) {
	return config.Parse([]byte(text), func(name string) ([]byte, error) {
		if content, ok := file(name); ok {
			return content, nil
		}
		return nil, fs.ErrNotExist
	}, config.AllowEmpty)
}

func fileIn(files map[string][]byte) func(name string) ([]byte, bool) {
	return func(name string) ([]byte, bool) {
		content, ok := files[name]
		return content, ok
	}
}

// firstError returns the first error, with a key path relative to root.
func firstError(problems config.Problems, root string) error {
	for _, p := range problems {
		if p.Warning {
			continue
		}
		if path, ok := strings.CutPrefix(p.Path, root+"."); ok {
			return errors.New(path + ": " + p.Message)
		}
		return errors.New(p.Message)
	}
	return nil
}
