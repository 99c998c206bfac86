package config

import (
	"bytes"
	"strings"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// StoredFiles recovers a config's files (certificates, keys, CA bundles and [model.Secrets]) from the
// resources generated from it. Use [IsStored] to look up a file by its name in the config. Parsing the config
// with these files yields the same resources. An invalid config yields no files.
func StoredFiles(document []byte, made *model.Resources) map[string][]byte {
	if made == nil {
		return nil
	}
	stored, routes := storedFiles{}, model.RoutesByKey(made.Routes) // index by key, because names may differ across versions
	parseNames(document, func(names *model.Resources) bool {
		stored.restoreAssertions(names.Assertions, made.Assertions)
		return eachMarked(names, made, routes, model.AnyContent, func(name, value model.Marked) {
			stored.restore(name.Value(), value, made)
		})
	})
	if len(stored) == 0 {
		return nil
	}
	return stored
}

// IsStored reports whether stored, the result of [StoredFiles], contains the named file.
func IsStored(stored map[string][]byte, name string) bool {
	return stored[name] != nil || stored[fileMarker+name] != nil
}

// parseNames parses a config with file names as placeholders for file contents, and passes the result to the use
// callback. If the callback returns false, parseNames parses the config again with the rules of earlier
// versions. It reports whether the callback returned true.
func parseNames(document []byte, use func(names *model.Resources) bool) bool {
	for _, tolerate := range [][]Tolerance{{AllowEmpty, syntax.NamesOnly}, {AcceptedBefore, syntax.NamesOnly}} {
		names, _ := Parse(document, func(string) ([]byte, error) { return nil, ErrStored }, tolerate...)
		if names != nil && use(names) {
			return true
		}
	}
	return false
}

// eachMarked calls [model.EachMarked] for each resource in names, a result of [parseNames], and the same resource in
// made, whose routes are indexed by key. It reports whether made has every route; routes can be missing if an earlier
// version parsed the paths differently.
func eachMarked(names, made *model.Resources, routes map[string]*resourcev1.Route, contents model.ContentSet,
	yield func(name, value model.Marked)) (all bool) {
	for name, c := range names.Certificates {
		model.EachMarked(c, made.Certificates[name], contents, yield)
	}
	model.EachMarked(names.DNS, made.DNS, contents, yield)
	model.EachMarked(names.ACME, made.ACME, contents, yield)
	model.EachMarked(names.Listener, made.Listener, contents, yield)
	all = true
	for _, route := range names.Routes {
		same, ok := routes[model.RouteKey(route)]
		all = all && ok
		model.EachMarked(route, same, contents, yield)
		model.EachMarked(names.Pools[route.GetPool()], made.Pools[same.GetPool()], contents, yield)
		for i := range min(len(route.GetSplit()), len(same.GetSplit())) {
			model.EachMarked(names.Pools[route.Split[i].GetPool()], made.Pools[same.Split[i].GetPool()], contents, yield)
		}
		mirrors := made.MirrorsOf(same)
		for i, m := range names.MirrorsOf(route) {
			if i < len(mirrors) {
				model.EachMarked(m.TLS, mirrors[i].TLS, contents, yield)
			}
		}
	}
	return all
}

type storedFiles map[string][]byte

// restore records the file behind a marked value of made. name is the value's placeholder.
func (f storedFiles) restore(name string, marked model.Marked, made *model.Resources) {
	if name == "" {
		return
	}
	switch value := marked.Value(); marked.Content() {
	case resourcev1.Content_CONTENT_PEM, resourcev1.Content_CONTENT_SITE:
		f.add(name, []byte(value))
	case resourcev1.Content_CONTENT_CONTROL_SECRET:
		f.add(name, made.ControlSecret([]byte(value)))
	case resourcev1.Content_CONTENT_FILE:
		if name != value { // otherwise the content is inline in the config
			f.add(name, made.Files[value])
		}
	case resourcev1.Content_CONTENT_TEXT:
		if isFileMarker(name) {
			f[name] = made.Texts[value].GetContent()
		}
	case resourcev1.Content_CONTENT_SECRET_TEMPLATE:
		value = strings.ReplaceAll(value, "{{", "{")
		fallthrough
	case resourcev1.Content_CONTENT_SECRET:
		if isFileMarker(name) && len(value) > len(f[name]) { // prefer a body: header values are trimmed
			f[name] = []byte(value)
		}
	}
}

// restoreAssertions records the files behind the secret headers of made. names holds their placeholders.
func (f storedFiles) restoreAssertions(names, made []*fleetv1.Assertion) {
	for i := range min(len(names), len(made)) {
		for j := range min(len(names[i].Headers), len(made[i].Headers)) {
			if name := names[i].Headers[j].Value; isFileMarker(name) && f[name] == nil {
				f[name] = []byte(made[i].Headers[j].Value)
			}
		}
	}
}

// add appends content to a file. A file may contain both a certificate and its key.
func (f storedFiles) add(name string, content []byte) {
	if len(content) > 0 && !bytes.Contains(f[name], content) {
		f[name] = append(f[name], content...)
	}
}
