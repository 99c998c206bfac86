package translate

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"github.com/pyserve/pyserve/config/model"
)

// addFilters translates the filters of a rule, except for policies.
func (b *ruleBuilder) addFilters(filters []gatewayv1.HTTPRouteFilter) (err error) {
	var edits []gatewayv1.HTTPRouteFilter
	for _, f := range filters {
		switch {
		case f.ExtensionRef != nil:
		case f.RequestMirror != nil:
			b.addMirror(f.RequestMirror)
		case f.CORS != nil:
			b.options["cors"] = corsOptions(f.CORS)
		case f.RequestRedirect != nil:
			b.redirect, err = b.newRedirect(f.RequestRedirect)
		default:
			edits = append(edits, f)
		}
	}
	return cmp.Or(err, b.addEdits(b.options, edits, false))
}

// addEdits translates the filters that are supported in both a rule and a backendRef.
func (b *ruleBuilder) addEdits(options mapping, filters []gatewayv1.HTTPRouteFilter, ofBackend bool) error {
	var request gatewayv1.HTTPHeaderFilter
	var host []gatewayv1.HTTPHeader
	for _, f := range filters {
		switch {
		case f.RequestHeaderModifier != nil:
			request = *f.RequestHeaderModifier
		case f.ResponseHeaderModifier != nil:
			setIfAny(options, "response_headers", headerEdits(f.ResponseHeaderModifier))
		case f.URLRewrite != nil:
			if f.URLRewrite.Hostname != nil {
				host = []gatewayv1.HTTPHeader{{Name: "Host", Value: string(*f.URLRewrite.Hostname)}}
			}
			if err := b.addRewrite(options, f.URLRewrite.Path, ofBackend); err != nil {
				return err
			}
		case ofBackend:
			return fmt.Errorf("unsupported filter %s in a backendRef", f.Type)
		default:
			return fmt.Errorf("unsupported filter %s", f.Type)
		}
	}
	request.Set = slices.Concat(host, request.Set)
	setIfAny(options, "request_headers", headerEdits(&request))
	if !ofBackend && hasHeader(request.Set, "Host") {
		options["preserve_host"] = false
	}
	return nil
}

func hasHeader(headers []gatewayv1.HTTPHeader, name string) bool {
	return slices.ContainsFunc(headers, func(h gatewayv1.HTTPHeader) bool { return strings.EqualFold(string(h.Name), name) })
}

func headerEdits(f *gatewayv1.HTTPHeaderFilter) mapping {
	edits := mapping{}
	for key, headers := range map[string][]gatewayv1.HTTPHeader{"set": f.Set, "add": f.Add} {
		values := mapping{}
		for i, h := range headers {
			if !hasHeader(headers[:i], string(h.Name)) {
				values[string(h.Name)] = literal(h.Value)
			}
		}
		setIfAny(edits, key, values)
	}
	if len(f.Remove) > 0 {
		edits["remove"] = f.Remove
	}
	return edits
}

// pathEdit replaces either the whole path, or a prefix. Prefixes have no trailing slash, so "/" is empty.
type pathEdit struct {
	whole               bool
	prefix, replacement string
	suffix              string // what follows a whole path, from its separator on
}

// pathEdit reads a path modifier. Any of the separators ends a whole path.
func (b *ruleBuilder) pathEdit(m *gatewayv1.HTTPPathModifier, separators string) (pathEdit, error) {
	switch {
	case m == nil:
		return pathEdit{}, nil
	case m.ReplaceFullPath != nil:
		path, suffix := splitTarget(*m.ReplaceFullPath, separators)
		path, err := normalizePath(path)
		return pathEdit{whole: true, replacement: path, suffix: suffix}, err
	case m.ReplacePrefixMatch == nil:
		return pathEdit{}, fmt.Errorf("unsupported path modifier %s", m.Type)
	}
	matched, _ := pathOf(&b.matches[0]) // addRule reports invalid matches
	if len(b.matches) > 1 || matched.kind != gatewayv1.PathMatchPathPrefix {
		return pathEdit{}, errors.New("ReplacePrefixMatch requires exactly one match, of type PathPrefix")
	}
	path, err := normalizePath(*m.ReplacePrefixMatch)
	return pathEdit{prefix: strings.TrimRight(matched.path, "/"), replacement: strings.TrimRight(path, "/")}, err
}

func (b *ruleBuilder) addRewrite(options mapping, m *gatewayv1.HTTPPathModifier, ofBackend bool) error {
	edit, err := b.pathEdit(m, "?") // a request has no fragment, so "#" is data
	switch {
	case m == nil || err != nil:
	case ofBackend && (b.options["rewrite"] != nil || b.options["strip_path"] != nil):
		err = errors.New("a rule and its backendRef cannot both rewrite the path")
	case edit.whole:
		var query mapping
		query, err = queryEdits(strings.TrimPrefix(edit.suffix, "?"))
		rewrite := mapping{"to": literal(edit.replacement)}
		setIfAny(rewrite, "query", query)
		options["rewrite"] = rewrite
	case ofBackend && edit.prefix != "": // a part has no strip_path; the segments may have parameters
		segments := strings.Repeat("/[^/]*", strings.Count(edit.prefix, "/"))
		options["rewrite"] = mapping{"regex": "^" + segments, "to": literal(edit.replacement)}
	default:
		if edit.prefix != "" {
			options["strip_path"] = true
		}
		if edit.replacement != "" {
			options["rewrite"] = mapping{"add_prefix": literal(edit.replacement)}
		}
	}
	return err
}

// redirect is a RequestRedirect filter, whose target may depend on the listener.
type redirect struct {
	*gatewayv1.HTTPRequestRedirectFilter
	pathEdit
}

func (b *ruleBuilder) newRedirect(f *gatewayv1.HTTPRequestRedirectFilter) (*redirect, error) {
	edit, err := b.pathEdit(f.Path, "?#")
	edit.replacement = model.EscapeTemplate(strings.ReplaceAll(edit.replacement, "$", "%24")) // nginx variables
	edit.replacement += redirectSuffix(edit.suffix)
	return &redirect{f, edit}, err
}

var defaultPorts = map[string]int32{"http": 80, "https": 443}

// keys returns the route's redirect key for a port, or "" if r is nil.
func (r *redirect) keys(p *port) string {
	if r == nil {
		return ""
	}
	scheme, number := "http", p.number
	if r.Scheme != nil {
		scheme, number = *r.Scheme, defaultPorts[*r.Scheme]
	} else if p.isHTTPS() {
		scheme = "https"
	}
	to := scheme + "://" + string(ptr.Deref(r.Hostname, "{host}"))
	if number = ptr.Deref(r.Port, number); number != defaultPorts[scheme] {
		to += ":" + strconv.Itoa(int(number))
	}
	if to += r.replacement; !r.whole {
		to += "{path}"
	}
	section := mapping{"to": to, "status": ptr.Deref(r.StatusCode, http.StatusFound)}
	if r.prefix != "" {
		section["strip_prefix"] = r.prefix
	}
	return pairs(mapping{"redirect": section})
}

func (b *ruleBuilder) addMirror(f *gatewayv1.HTTPRequestMirrorFilter) {
	percent := float64(ptr.Deref(f.Percent, 100))
	if f.Fraction != nil {
		percent = 100 * float64(f.Fraction.Numerator) / float64(max(1, ptr.Deref(f.Fraction.Denominator, 100)))
	}
	if backend, tls := b.backend(f.BackendRef); backend != nil && percent > 0 {
		backend["percent"] = percent
		setIfAny(backend, "tls", tls)
		mirrors, _ := b.options["mirror"].([]any)
		b.options["mirror"] = append(mirrors, backend)
	}
}

var anyOrigin = regexp.MustCompile(`^(?:https?://)?\*(?::\d+)?$`)

func corsOptions(f *gatewayv1.HTTPCORSFilter) mapping {
	const maxAge = 24 * time.Hour
	options := mapping{
		"origins": f.AllowOrigins, "methods": f.AllowMethods, "headers": f.AllowHeaders, "expose": f.ExposeHeaders,
		"preflight_expose": true, "max_age": min(time.Duration(cmp.Or(f.MaxAge, 5))*time.Second, maxAge),
	}
	// An empty list allows only what the Fetch standard safelists.
	if len(f.AllowMethods) == 0 {
		options["methods"] = []string{http.MethodGet, http.MethodHead, http.MethodPost}
	}
	if len(f.AllowHeaders) == 0 {
		options["headers"] = []string{"Accept"}
	}
	if ptr.Deref(f.AllowCredentials, false) {
		options["credentials"] = true
		options["expose"] = slices.DeleteFunc(slices.Clone(f.ExposeHeaders), func(h gatewayv1.HTTPHeaderName) bool { return h == "*" })
		if slices.ContainsFunc(f.AllowOrigins, func(o gatewayv1.CORSOrigin) bool { return anyOrigin.MatchString(string(o)) }) {
			options["insecure_any_origin"] = true
		}
	}
	return options
}

// routePolicy is the content of a ConfigMap that an ExtensionRef filter names.
type routePolicy struct {
	options    mapping
	files      map[string][]byte
	sources    Sources
	unresolved *problem
}

func (s *snapshot) routePolicy(key objectKey) routePolicy {
	const invalid = "InvalidPolicy"
	if key.kind != kindConfigMap {
		return routePolicy{unresolved: problemf(gatewayv1.RouteReasonInvalidKind, "%s is not a ConfigMap", key)}
	}
	return memoize(s, key, func() routePolicy {
		source := get[*corev1.ConfigMap](s, key)
		if source == nil {
			return routePolicy{unresolved: problemf(invalid, "%s does not exist", key)}
		}
		sources := Sources{}
		options, files, err := policyOptions(source, sources, func(name string) *corev1.Secret {
			return get[*corev1.Secret](s, objectKey{kindSecret, key.namespace, name})
		}, func(name string) *corev1.Service {
			return get[*corev1.Service](s, objectKey{kindService, key.namespace, name})
		})
		if err != nil {
			return routePolicy{unresolved: problemf(invalid, "%s: %s", key, err)}
		}
		return routePolicy{options: options, files: files, sources: sources}
	})
}
