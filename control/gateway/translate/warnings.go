package translate

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config"
)

// quotedFileName matches a [fileName] in a message.
var quotedFileName = regexp.MustCompile(`"(sha256-[0-9a-f]+)[^"]*"`)

// Sources maps each [FileName] to the Secret that has its content, as NAMESPACE/NAME.
type Sources map[string]string

// describe replaces the file names in a message, which are hashes of secrets, with their sources.
func (s Sources) describe(message string) string {
	return quotedFileName.ReplaceAllStringFunc(message, func(quoted string) string {
		if secret := s[quotedFileName.FindStringSubmatch(quoted)[1]]; secret != "" {
			return "the Secret " + secret
		}
		return "the file"
	})
}

// describeError is like describe for an error, which may be nil.
func (s Sources) describeError(err error) error {
	if err == nil {
		return nil
	}
	return errors.New(s.describe(err.Error()))
}

// ruleWarnings returns the parser's warnings about a route that the author of its rule can act on.
func ruleWarnings(problems config.Problems, sources Sources) (warnings []string) {
	for _, p := range problems {
		key, ofRoute := strings.CutPrefix(p.Path, routePath+".")
		// The other two depend on listeners, hosts and trusted proxies, which the parsed route lacks.
		if p.Warning && ofRoute && key != "redirect" && key != "clients" {
			warnings = append(warnings, key+": "+sources.describe(p.Message))
		}
	}
	return warnings
}

// addWarnings records the warnings of a valid rule. Its matches share most of them.
func (b *ruleBuilder) addWarnings(warnings []string) {
	if b.options["respond"] != nil { // it has no usable backend, so most options have no effect
		return
	}
	slices.Sort(warnings)
	for _, message := range slices.Compact(warnings) {
		b.warnings = b.warnings.join(problemf("", "%s: %s", b.label, message))
	}
}

// warning returns the probable mistakes in a route that is served, or nil.
func (a *attachment) warning() *problem {
	all := a.binding.hidden.join(a.binding.reported().warnings)
	if all == nil || a.notAccepted() != nil {
		return nil
	}
	return all.in("warning")
}
