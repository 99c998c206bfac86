// Package variables detects misspelled PYSERVE_ environment variables. It does not apply them.
package variables

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/visible"
)

// Prefix is the prefix of all PyServe environment variables.
const Prefix = "PYSERVE_"

// Misspelled is an unknown variable and its closest known match.
type Misspelled struct{ Name, Similar string }

// FindMisspelled returns the variables whose names resemble one of settings, which are given without
// Prefix. Other unknown variables are ignored, since they may belong to scripts.
func FindMisspelled(environment, settings []string) (found []Misspelled) {
	for _, entry := range environment {
		name, value, _ := strings.Cut(entry, "=")
		if len(name) < len(Prefix) || !strings.EqualFold(name[:len(Prefix)], Prefix) || IsServiceLink(name, value) {
			continue
		}
		word := name[len(Prefix):]
		if strings.HasPrefix(name, Prefix) && slices.Contains(settings, word) {
			continue
		}
		if similar := visible.Nearest(word, settings); similar != "" {
			found = append(found, Misspelled{name, Prefix + similar})
		}
	}
	return found
}

// serviceLink matches the variables that Kubernetes injects for services named "pyserve" or "pyserve-*".
var serviceLink = regexp.MustCompile(
	`^PYSERVE_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$`)

// IsServiceLink reports whether a variable describes a Kubernetes service. PYSERVE_PORT qualifies only if its
// value is a URL such as tcp://10.0.0.1:8080; otherwise it sets a flag.
func IsServiceLink(name, value string) bool {
	return serviceLink.MatchString(name) && (name != "PYSERVE_PORT" || strings.Contains(value, "://"))
}
