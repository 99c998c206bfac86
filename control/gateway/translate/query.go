package translate

import (
	"cmp"
	"fmt"
	"net/url"
	"strings"

	"github.com/pyserve/pyserve/config/syntax"
)

// Gateway API has no field for the query of a redirect or rewrite, so users put it into replaceFullPath.

// splitTarget splits a replaceFullPath before the first of the given separators.
func splitTarget(target, separators string) (path, suffix string) {
	if i := strings.IndexAny(target, separators); i >= 0 {
		return target[:i], target[i:]
	}
	return target, ""
}

// redirectSuffix escapes a redirect's query and fragment, which replace the request's query.
func redirectSuffix(suffix string) string {
	var b strings.Builder
	for _, c := range []byte(suffix) {
		if syntax.NeedsURLEscape(rune(c)) || strings.IndexByte(`${}"<>`, c) >= 0 {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// queryEdits returns the section that sets the parameters of a rewrite's query.
func queryEdits(query string) (mapping, error) {
	set := mapping{}
	for parameter := range strings.FieldsFuncSeq(query, func(c rune) bool { return c == '&' }) {
		rawName, rawValue, _ := strings.Cut(parameter, "=")
		name, nameErr := url.QueryUnescape(rawName)
		value, valueErr := url.QueryUnescape(rawValue)
		if err := cmp.Or(nameErr, valueErr); err != nil {
			return nil, fmt.Errorf("the query in replaceFullPath: %w", err)
		}
		if name == "" || set[name] != nil {
			return nil, fmt.Errorf("the query in replaceFullPath has an empty or repeated name: %q", name)
		}
		set[name] = literal(value)
	}

	edits := mapping{}
	setIfAny(edits, "set", set)
	return edits, nil
}
