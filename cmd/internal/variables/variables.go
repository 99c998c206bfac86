// Package variables recognizes the environment variables that are meant for PyServe's programs. It sets nothing from them.
package variables

import (
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config"
)

// Prefix is what the names of all settings begin with.
const Prefix = "PYSERVE_"

// Misspelled is a variable that sets nothing. Similar is the setting that is probably meant.
type Misspelled struct{ Name, Similar string }

// FindMisspelled returns the variables of an environment whose names are similar to that of a setting. Others may belong to other programs or
// scripts. settings are names without Prefix.
func FindMisspelled(environment, settings []string) (found []Misspelled) {
	for _, entry := range environment {
		name, value, _ := strings.Cut(entry, "=")
		if len(name) < len(Prefix) || !strings.EqualFold(name[:len(Prefix)], Prefix) || IsOfService(name, value) {
			continue
		}
		word := name[len(Prefix):]
		if strings.HasPrefix(name, Prefix) && slices.Contains(settings, word) {
			continue
		}
		if similar := config.Nearest(word, settings); similar != "" {
			found = append(found, Misspelled{name, Prefix + similar})
		}
	}
	return found
}

// ofService matches the variables that Kubernetes sets in every container for services with names such as "pyserve" and "pyserve-control".
var ofService = regexp.MustCompile(`^PYSERVE_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$`)

// IsOfService reports whether a variable describes a service of Kubernetes. PYSERVE_PORT does if it has a URL, such as tcp://10.0.0.1:8080;
// otherwise it sets a flag.
func IsOfService(name, value string) bool {
	return ofService.MatchString(name) && (name != "PYSERVE_PORT" || strings.Contains(value, "://"))
}
