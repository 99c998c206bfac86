package config

import (
	"regexp"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/syntax"
	"github.com/pyserve/pyserve/config/syntax/yamltext"
)

// nativeSection matches a top-level section that is specific to PyServe.
var nativeSection = regexp.MustCompile(`(?m)^"?(?:server|ssl|extensions)"?\s*:`)

// foreignTextPatterns recognizes files that are not YAML or contain several YAML documents. The first match wins.
var foreignTextPatterns = []struct {
	has *regexp.Regexp
	is  string
}{
	{regexp.MustCompile(`(?m)^\s*(?:http|server|events|stream|upstream\s+\S+|location\s[^{:]*)\s*\{[^}]*;`),
		"an nginx configuration"},
	{regexp.MustCompile(`(?mi)^\s*<VirtualHost\b|^\s*(?:ProxyPass|ProxyPassReverse)\s+/`), "an Apache configuration"},
	{regexp.MustCompile(`(?m)^(?:frontend|backend|listen)\s+[^:\s]+\s*$|^(?:global|defaults)\s*$`), "a HAProxy configuration"},
	{regexp.MustCompile(`(?m)^\s*(?:reverse_proxy|php_fastcgi|handle_path)\s+[^:\s]|^\s*file_server(?:\s+browse)?\s*$`),
		"a Caddyfile"},
	{regexp.MustCompile(`(?m)^\s*\[+\s*(?:http|tcp|udp|entryPoints|providers|certificatesResolvers)\b`),
		"a Traefik configuration"},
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
	{"http", []string{"routers", "services", "middlewares", "serversTransports"}, "a Traefik configuration"},
	{"tcp", []string{"routers", "services"}, "a Traefik configuration"},
	{"entryPoints", nil, "a Traefik configuration"},
	{"providers", []string{"docker", "file", "kubernetesIngress", "kubernetesCRD", "swarm"}, "a Traefik configuration"},
	{"apps", []string{"http", "tls"}, "a Caddy configuration"},
	{"static_resources", nil, "an Envoy configuration"},
	{"_format_version", nil, "a Kong configuration"},
	{"services", nil, "a Docker Compose file"},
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

const writeRoutes = "add its routes under server.reverse_proxy"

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
			return Problems{{Line: 1, Message: foreignFile(other.is) + ": " + writeRoutes}}
		}
	}
	return nil
}

// rejectForeignConfig rejects another program's config with a single error rather than one per key.
func (r *reader) rejectForeignConfig(top value) bool {
	for name := range syntax.Pairs(top.Node) {
		if documentSection.HasKey(name.Value) {
			continue
		}
		if is := foreignFileType(top); is != "" {
			r.Errorf(top, "%s: %s", foreignFile(is), writeRoutes)
			return true
		}
		if top.Has("type") && top.Has("config") && !top.Has("server") {
			r.Errorf(top, "this is an extension file, not a config: reference it from a config, such as extensions: "+
				"[{type: routing, source: ./routing.yaml}]")
			return true
		}
		return false
	}
	return false
}

// resemblesConfig reports whether an unvalidated YAML tree has a top-level config key. It returns false for a
// pyservectl context file, which also has a cluster key but must never be quoted in messages.
func resemblesConfig(top value) bool {
	hasKey := func(name string) bool {
		for i := 0; i < len(top.Node.Content); i += 2 {
			if top.Node.Content[i].Value == name {
				return true
			}
		}
		return false
	}
	return documentSection.Resembles(top.Node) && !(hasKey("cluster") && hasKey("endpoints") && !hasKey("server"))
}

// foreignTree returns the problem for a file that contains no known top-level key.
func foreignTree(document []byte, root *yaml.Node) Problems {
	if other := foreignText(document); other != nil {
		return other
	}
	r := newReader(nil, time.Time{})
	top := value{Node: syntax.Resolve(root)}
	if top.Node.Kind == yaml.MappingNode && syntax.CheckTree(r.Reader, root) {
		if r = newReader(nil, time.Time{}); r.rejectForeignConfig(top) {
			return r.Problems()
		}
	}
	return Problems{syntax.NotAConfig}
}
