package config

import (
	"regexp"
	"slices"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/legacy"
	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// diagnose returns the most likely cause of a failure of [reader.load]. It never quotes a file that does not resemble
// a config, because the file may contain secrets.
func (r *reader) diagnose(document []byte, top value, failure *loadFailure) Problems {
	switch failure.kind {
	case invalidYAML:
		return diagnoseSyntax(document, failure.yamlErrors)
	case unrelatedFile:
		return diagnoseUnrelated(document, top)
	case emptyFile:
		r.Errorf(top, "empty config: add a server section")
	case foreignConfig:
		rejectForeignConfig(r.Reader, top)
	}
	return r.Problems()
}

// diagnoseSyntax returns the most likely cause of a config's YAML errors.
func diagnoseSyntax(document []byte, problems Problems) Problems {
	if separators := syntax.SeparatorProblems(document); separators != nil {
		return separators
	}
	if other := foreignText(document); other != nil {
		return other
	}
	return syntax.WithoutContent(document, problems)
}

// diagnoseUnrelated returns the problem for a file that contains no known top-level key.
func diagnoseUnrelated(document []byte, top value) Problems {
	if other := foreignText(document); other != nil {
		return other
	}
	if top.Node.Kind != yaml.MappingNode || !syntax.CheckTree(new(syntax.Reader), top.Node) || !isForeignConfig(top) {
		return Problems{syntax.NotAConfig}
	}
	var r syntax.Reader
	rejectForeignConfig(&r, top)
	return r.Problems()
}

// rejectForeignConfig reports the error for a tree that satisfies [isForeignConfig].
func rejectForeignConfig(r *syntax.Reader, top value) {
	if is := foreignFileType(top); is != "" {
		r.Errorf(top, "%s: %s", foreignFile(is), foreignAdvice(is))
		return
	}
	r.Errorf(top, "this is an extension file, not a config: reference it from a config, such as extensions: "+
		"[{type: routing, source: ./routing.yaml}]")
}

// rejectEmpty rejects a config without routes. This prevents the active routes from being wiped out by
// another program's config, a truncated file, or a Python server config that only serves files.
func (r *reader) rejectEmpty(top value) {
	cause, advice := "the config has no routes, so every request would get 404", "add a route"
	switch is := foreignFileType(top); {
	case is != "":
		cause, advice = foreignFile(is), foreignAdvice(is)
	case !slices.ContainsFunc(documentSection.Keys,
		func(k key[*reader, documentSettings]) bool { return k.Use == syntax.Supported && top.Has(k.Name) }):
		cause, advice = "not a PyServe config", "add a server section"
	case legacy.ServesFiles(top):
		advice = "set server.serve_static: true to publish its files"
	}
	if r.Tolerates(AllowEmpty) || r.Tolerates(AcceptedBefore) {
		r.Warnf(top, "%s: %s", cause, advice)
		return
	}
	r.Errorf(top, "%s: %s, or use --allow-empty", cause, advice)
}

// nativeSection matches a top-level section that is specific to PyServe.
var nativeSection = regexp.MustCompile(`(?m)^"?(?:server|ssl|extensions)"?\s*:`)

// Descriptions of the files that pyservectl convert reads.
const (
	nginxConfig   = "an nginx configuration"
	haproxyConfig = "a HAProxy configuration"
	caddyfile     = "a Caddyfile"
	traefikConfig = "a Traefik configuration"
	composeFile   = "a Docker Compose file"
)

// foreignTextPatterns recognizes files that are not YAML or contain several YAML documents. The first match wins.
var foreignTextPatterns = []struct {
	has *regexp.Regexp
	is  string
}{
	{regexp.MustCompile(`(?m)^\s*(?:http|server|events|stream|upstream\s+\S+|location\s[^{:]*)\s*\{[^}]*;`),
		nginxConfig},
	{regexp.MustCompile(`(?mi)^\s*<VirtualHost\b|^\s*(?:ProxyPass|ProxyPassReverse)\s+/`), "an Apache configuration"},
	{regexp.MustCompile(`(?m)^(?:frontend|backend|listen)\s+[^:\s]+\s*$|^(?:global|defaults)\s*$`), haproxyConfig},
	{regexp.MustCompile(`(?m)^\s*(?:reverse_proxy|php_fastcgi|handle_path|redir|respond)\s+(?:[^:\s]|:\d)|` +
		`^\s*file_server(?:\s+browse)?\s*$`),
		caddyfile},
	{regexp.MustCompile(`(?m)^\s*\[+\s*(?:http|tcp|udp|entryPoints|providers|certificatesResolvers)\b`),
		traefikConfig},
	{regexp.MustCompile(`(?m)^apiVersion:[^\n]*\n(?:[^\n]*\n)*?kind:`), "a Kubernetes manifest"},
}

// foreignTopKeys identifies other programs' YAML files by a top-level key. If an entry's below list is
// non-empty, the key must also have one of those child keys.
var foreignTopKeys = []struct {
	key   string
	below []string
	is    string
}{
	{"apiVersion", nil, "a Kubernetes manifest"},
	{"http", []string{"routers", "services", "middlewares", "serversTransports"}, traefikConfig},
	{"tcp", []string{"routers", "services"}, traefikConfig},
	{"entryPoints", nil, traefikConfig},
	{"providers", []string{"docker", "file", "kubernetesIngress", "kubernetesCRD", "swarm"}, traefikConfig},
	{"apps", []string{"http", "tls"}, "a Caddy configuration"},
	{"static_resources", nil, "an Envoy configuration"},
	{"_format_version", nil, "a Kong configuration"},
	{"services", nil, composeFile},
}

// foreignFileType describes the file type if top looks like another program's config. Otherwise it returns "".
func foreignFileType(top value) string {
	if top.Has("server") || top.Has("extensions") {
		return ""
	}
	for _, other := range foreignTopKeys {
		for name, child := range top.Entries() {
			if name.Value != other.key || other.below != nil && child.Node.Kind != yaml.MappingNode {
				continue
			}
			if other.below == nil {
				return other.is
			}
			for _, key := range other.below {
				if child.Has(key) {
					return other.is
				}
			}
		}
	}
	return ""
}

// foreignAdvice returns what to do with another program's file. The argument describes the file type.
func foreignAdvice(is string) string {
	switch is {
	case nginxConfig, haproxyConfig, caddyfile, traefikConfig:
		return "translate it with pyservectl convert FILE > config.yaml"
	case composeFile:
		return "add its routes under server.reverse_proxy, or translate its Traefik labels with pyservectl convert"
	}
	return "add its routes under server.reverse_proxy"
}

// foreignFile returns the error message for another program's file. The argument describes the file type.
func foreignFile(is string) string { return "not a PyServe config: looks like " + is }

// foreignText returns a problem if the text looks like another program's config and is not a YAML mapping.
func foreignText(document []byte) Problems {
	text, p := yamltext.Readable(document)
	if p != nil || nativeSection.Match(text) {
		return nil
	}
	for _, other := range foreignTextPatterns {
		if other.has.Match(text) {
			return Problems{{Line: 1, Message: foreignFile(other.is) + ": " + foreignAdvice(other.is)}}
		}
	}
	return nil
}
