package config

import (
	"regexp"
	"slices"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/config/yamltext"
)

// ownSection matches a top-level section that only PyServe has.
var ownSection = regexp.MustCompile(`(?m)^"?(?:server|ssl|extensions)"?\s*:`)

// otherTexts recognizes files that are not YAML, or hold several YAML documents. The first match counts.
var otherTexts = []struct {
	has *regexp.Regexp
	is  string
}{
	{regexp.MustCompile(`(?m)^\s*(?:http|server|events|stream|upstream\s+\S+|location\s[^{:]*)\s*\{[^}]*;`), "an nginx configuration"},
	{regexp.MustCompile(`(?mi)^\s*<VirtualHost\b|^\s*(?:ProxyPass|ProxyPassReverse)\s+/`), "a Apache configuration"},
	{regexp.MustCompile(`(?m)^(?:frontend|backend|listen)\s+[^:\s]+\s*$|^(?:global|defaults)\s*$`), "a HAProxy configuration"},
	{regexp.MustCompile(`(?m)^\s*(?:reverse_proxy|php_fastcgi|handle_path)\s+[^:\s]|^\s*file_server(?:\s+browse)?\s*$`), "a Caddyfile"},
	{regexp.MustCompile(`(?m)^\s*\[+\s*(?:http|tcp|udp|entryPoints|providers|certificatesResolvers)\b`), "a Traefik configuration"},
	{regexp.MustCompile(`(?m)^apiVersion:[^\n]*\n(?:[^\n]*\n)*?kind:`), "a Kubernetes manifest"},
}

// otherKeys recognizes YAML files by a top-level key and, if below is set, by one of the keys below it.
var otherKeys = []struct {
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
	{"static_resources", nil, "a Envoy configuration"},
	{"_format_version", nil, "a Kong configuration"},
	{"services", nil, "a Docker Compose file"},
}

// otherProgram names the kind of file that a mapping comes from, or returns "" if nothing indicates another program.
func otherProgram(top value) string {
	if top.has("server") || top.has("extensions") {
		return ""
	}
	for _, other := range otherKeys {
		for name, node := range pairs(top.node) {
			child := top.at(name.Value, node)
			if name.Value != other.key || other.below != nil && child.node.Kind != yaml.MappingNode {
				continue
			}
			if other.below == nil {
				return other.is
			}
			for _, key := range other.below {
				if child.has(key) {
					return other.is
				}
			}
		}
	}
	return ""
}

const writeRoutes = "write its routes below server.reverse_proxy"

// foreignFile is the cause of a problem with a file of another program, which is names.
func foreignFile(is string) string { return "this is not a PyServe configuration but " + is }

// otherText returns the problem of a document that belongs to another program and is not a YAML mapping, or nil.
func otherText(document []byte) Problems {
	text, p := yamltext.Readable(document)
	if p != nil || ownSection.Match(text) {
		return nil
	}
	for _, other := range otherTexts {
		if other.has.Match(text) {
			return Problems{{Line: 1, Message: foreignFile(other.is) + ": " + writeRoutes}}
		}
	}
	return nil
}

// refuseOther reports a document that belongs to another program. Its keys need no problems of their own.
func (r *reader) refuseOther(top value) bool {
	for name := range pairs(top.node) {
		if documentSection.knows(name.Value) {
			continue
		}
		if is := otherProgram(top); is != "" {
			r.errorf(top, "%s: %s", foreignFile(is), writeRoutes)
			return true
		}
		if top.has("type") && top.has("config") && !top.has("server") {
			r.errorf(top, "this is the file of an extension, not a document: name it in a document, such as extensions: [{type: routing, source: ./routing.yaml}]")
			return true
		}
		return false
	}
	return false
}

func (s *section[T]) knows(name string) bool {
	for i := range s.keys {
		if s.keys[i].name == name {
			return true
		}
	}
	return false
}

// ownWord matches a line that begins a section of a document or of a source file, perhaps without its colon. Other files have
// such words within a section, or before "=".
var ownWord = regexp.MustCompile(`(?m)^(?:\{?\s*["'])?(?:server|ssl|extensions)["']?\s*(?::|$)|^[\s\-{"']*(?:reverse_proxy|regex_locations)\b`)

// notOurs is the problem of a file that has nothing of a document. It does not quote the file, which may contain secrets.
var notOurs = Problem{Line: 1, Message: "this is not a PyServe configuration: write a server section"}

// withoutContent returns the problems of a text that is not valid YAML. Those that may quote it are replaced if the text
// could be a file with secrets, named by mistake.
func withoutContent(text []byte, problems Problems) Problems {
	quotes := func(p Problem) bool { return strings.Contains(p.Message, `"`) }
	if readable, _ := yamltext.DecodeUTF16(text); !slices.ContainsFunc(problems, quotes) || ownWord.Match(readable) {
		return problems
	}
	return Problems{notOurs}
}

// hasKeyOf reports whether a mapping is empty or has a key of the section, or one that resembles it. It follows no
// aliases, because the tree is not checked yet.
func hasKeyOf[T any](s *section[T], top *yaml.Node) bool {
	if top.Kind != yaml.MappingNode || len(top.Content) == 0 {
		return top.Kind == yaml.MappingNode
	}
	var known []string
	for _, k := range s.keys {
		known = append(known, k.name)
	}
	for i := 0; i < len(top.Content); i += 2 {
		if name := top.Content[i].Value; slices.Contains(known, name) || top.Content[i].Tag == mergeTag || visible.Nearest(name, known) != "" {
			return true
		}
	}
	return false
}

// foreignTree returns the problem of a file without any key of a document.
func foreignTree(document []byte, root *yaml.Node) Problems {
	if other := otherText(document); other != nil {
		return other
	}
	r := &reader{}
	top := value{node: target(root)}
	if top.node.Kind == yaml.MappingNode && checkTree(r, root) {
		if r = (&reader{}); r.refuseOther(top) {
			return r.problems()
		}
	}
	return Problems{notOurs}
}
