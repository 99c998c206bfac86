// Package nginx translates the annotations and global settings of ingress-nginx 1.15 to route
// options. It performs no I/O, and leaves the relations between Ingresses to package ingress.
package nginx

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control/gateway/translate"
)

const (
	// Prefix begins the name of each annotation.
	Prefix = "nginx.ingress.kubernetes.io/"
	// IgnoreAnnotation lists the annotations of an Ingress, or the keys of the ConfigMap, that are
	// not read.
	IgnoreAnnotation = "pyserve.io/ignore-annotations"
)

type options = translate.Options

// Lookup returns a Service, Secret or ConfigMap, or nil.
type Lookup func(kind, namespace, name string) metav1.Object

// Annotations is what the annotations of one Ingress mean. [Annotations.Route] may add messages.
type Annotations struct {
	// An Ingress with Refusals must not be served. Differences describe what PyServe does
	// differently, and Remarks what both controllers ignore.
	Refusals, Differences, Remarks []string

	// These describe how ingress-nginx routes requests, so they are set even if it is refused.
	Aliases       []string
	Canary        *Canary // nil unless the Ingress is a canary
	RestrictsHost bool    // an annotation may restrict access to the paths of other Ingresses

	// These apply to the whole host.
	AppRoot     string      // a redirect target
	WWWRedirect bool        // the name with or without "www." redirects to the host
	ClientAuth  *ClientAuth // nil if unset
	Passthrough bool

	ingress       *networkingv1.Ingress
	settings      *Settings
	lookup        Lookup
	own, defaults map[string]string // by name without Prefix
	sources       translate.Sources
}

// Read reads the annotations of an Ingress. Unless the settings enable them, any annotation is a
// reason for a refusal.
func Read(in *networkingv1.Ingress, s *Settings, lookup Lookup) *Annotations {
	a := &Annotations{
		ingress: in, settings: s, lookup: lookup, own: map[string]string{}, defaults: s.defaults,
		sources: translate.Sources{},
	}
	for name, value := range in.Annotations {
		if name, ok := strings.CutPrefix(name, Prefix); ok {
			a.own[name] = value
		}
	}
	a.ignore(ignoredNames(in))

	a.readRouting()
	if !s.enabled {
		a.Differences, a.Remarks, a.Refusals = nil, nil, nil
		a.refuseAll()
		return a
	}

	a.Refusals = append(a.Refusals, s.refusals...)
	a.Differences = append(a.Differences, s.differences...)
	for _, name := range slices.Sorted(maps.Keys(a.own)) {
		if !slices.Contains(knownNames, name) && a.own[name] != "" {
			a.remarkUnknown(name)
		}
	}
	for _, row := range table {
		if row.class == refused {
			a.refuseIfSet(row)
		} else if row.ingress != nil {
			row.ingress(a)
		}
	}
	return a
}

func ignoredNames(o metav1.Object) (names []string) {
	for _, name := range list(o.GetAnnotations()[IgnoreAnnotation]) {
		names = append(names, strings.TrimPrefix(name, Prefix))
	}
	return names
}

func (a *Annotations) ignore(names []string) {
	for _, name := range names {
		if a.own[name] != "" {
			a.differ(name, "not applied, because %s lists it", IgnoreAnnotation)
		}
		delete(a.own, name)
		if name == "enable-modsecurity" && a.has(name) { // overrides the global setting
			a.own[name] = "false"
		}
	}
}

func (a *Annotations) readRouting() {
	a.RestrictsHost = a.has("auth-tls-secret") || a.has("server-snippet")
	a.readAliases()
	a.readCanary()
}

// refuseAll refuses an Ingress with any annotation that may have an effect.
func (a *Annotations) refuseAll() {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(a.own)) {
		// cert-manager allows all clients on its HTTP-01 solvers, to override a global allowlist.
		isAllowlist := name == "whitelist-source-range" || name == "allowlist-source-range"
		if networks, err := parseNetworks(a.own[name]); !isAllowlist || err != nil ||
			complement(networks) != nil {
			names = append(names, Prefix+name)
		}
	}
	if names != nil {
		a.Refusals = []string{"ingress-nginx annotations may restrict access, and are read only " +
			"with the chart value ingress.compatibility: nginx; set it, or remove them: " +
			strings.Join(names, ", ")}
	}
}

func (a *Annotations) refuseIfSet(row annotation) {
	for _, name := range row.names {
		value := strings.ToLower(a.text(name))
		if a.has(name) && (row.neutral == nil || !row.neutral(value)) {
			a.refuse(name, "not supported; to serve the Ingress without it, list it in the annotation %s",
				IgnoreAnnotation)
		}
	}
}

func (a *Annotations) remarkUnknown(name string) {
	if guess := visible.Nearest(name, knownNames); guess != "" {
		a.remark(name, "ignored, as by ingress-nginx; did you mean %s?", guess)
	} else {
		a.remark(name, "ignored, as by ingress-nginx")
	}
}

// IsRegex reports whether a path of the Ingress turns all paths of its host into regexes.
func (a *Annotations) IsRegex(path string) bool {
	useRegex, _ := strconv.ParseBool(a.own["use-regex"])
	return useRegex || a.rewrites(path)
}

func (a *Annotations) rewrites(path string) bool {
	target := a.text("rewrite-target")
	return target != "" && target != path
}

func (a *Annotations) refuse(name, format string, args ...any) {
	addMessage(&a.Refusals, name, format, args)
}

func (a *Annotations) differ(name, format string, args ...any) {
	addMessage(&a.Differences, name, format, args)
}

func (a *Annotations) remark(name, format string, args ...any) {
	addMessage(&a.Remarks, name, format, args)
}

func addMessage(messages *[]string, name, format string, args []any) {
	const maxLength = 500
	message := visible.Short(name+": "+fmt.Sprintf(format, args...), maxLength)
	if !slices.Contains(*messages, message) {
		*messages = append(*messages, message)
	}
}

// has reports whether an annotation or its global setting has a value.
func (a *Annotations) has(name string) bool { return a.own[name] != "" || a.defaults[name] != "" }

// text returns the value of an annotation, or else of its global setting.
func (a *Annotations) text(name string) string {
	return strings.TrimSpace(cmp.Or(a.own[name], a.defaults[name]))
}

// value returns the first valid value: the annotation's, the global setting's, or the fallback.
func value[T any](a *Annotations, name string, fallback T, parse func(string) (T, error)) T {
	for _, text := range []string{a.own[name], a.defaults[name]} {
		if text == "" {
			continue
		}
		parsed, err := parse(text)
		if err == nil {
			return parsed
		}
		a.remark(name, "the invalid value %s is ignored, as by ingress-nginx", visible.Quote(text))
	}
	return fallback
}

func (a *Annotations) bool(name string, fallback bool) bool {
	return value(a, name, fallback, strconv.ParseBool)
}

func (a *Annotations) int(name string, fallback int) int {
	return value(a, name, fallback, func(text string) (int, error) {
		n, err := strconv.ParseUint(text, 10, 31)
		return int(n), err
	})
}

// list splits a value at its commas.
func list(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

// object returns the object that an annotation names as [NAMESPACE/]NAME. If it returns nil, it has
// refused the Ingress, unless the objects are incomplete.
func (a *Annotations) object(name, kind string, anyNamespace bool) metav1.Object {
	namespace, objectName, qualified := strings.Cut(a.text(name), "/")
	if !qualified {
		namespace, objectName = a.ingress.Namespace, namespace
	}
	if objectName == "" {
		a.refuse(name, "missing the name of a %s", kind)
		return nil
	}
	if namespace != a.ingress.Namespace && !anyNamespace && !a.settings.crossNamespace {
		a.refuse(name, "the %s %s/%s is in another namespace, which requires the global setting "+
			"allow-cross-namespace-resources", kind, namespace, objectName)
		return nil
	}

	o := a.lookup(kind, namespace, objectName)
	if o == nil && a.settings.Incomplete {
		a.remark(name, "the %s %s/%s is not among the files, and was not checked",
			kind, namespace, objectName)
	} else if o == nil {
		a.refuse(name, "the %s %s/%s does not exist", kind, namespace, objectName)
	}
	return o
}

// secret returns the Secret that an annotation names, as [Annotations.object] does.
func (a *Annotations) secret(name string) (*corev1.Secret, bool) {
	secret, ok := a.object(name, "Secret", false).(*corev1.Secret)
	if !ok {
		return nil, false
	}
	if translate.IsReservedSecret(secret) {
		a.refuse(name, "the Secret %s belongs to a Gateway or a service account", nameOf(secret))
		return nil, false
	}
	return secret, true
}

func nameOf(o metav1.Object) string { return o.GetNamespace() + "/" + o.GetName() }

// addFile adds a file under a name that is unique to its content, and returns the name.
func (a *Annotations) addFile(files map[string][]byte, source *corev1.Secret, content []byte) string {
	name := translate.FileName(content)
	files[name] = content
	a.sources[name] = nameOf(source)
	return name
}
