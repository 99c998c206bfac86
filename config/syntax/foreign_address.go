package syntax

import (
	"fmt"
	"regexp"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/visible"
)

// addressKeys matches the keys that other proxies use for a backend address.
var addressKeys = regexp.MustCompile(`(?i)^((?:[a-z]+_?)*ur[li]|link|dial|remote|proxy_?pass|proxy(_?to)?|targets?|` +
	`upstreams?|servers?|address(es)?|addr|backend|dest(ination)?|endpoints?|origin|forward(_?to)?|service|to|host_?port|host_?name|ip)$`)

// AddressAdvice suggests a replacement for another proxy's address key, or returns "".
func AddressAdvice(name string, v Value) string {
	if !addressKeys.MatchString(name) {
		return ""
	}
	if v.Node.Kind == yaml.SequenceNode {
		var all []string
		for _, item := range v.Items() {
			if a, ok := writtenAddress(item.Node); ok && len(all) < 3 {
				all = append(all, "{"+a.keys()+"}")
			}
		}
		if len(all) == len(v.Node.Content) && len(all) > 0 {
			return "unknown key: use backends: [" + strings.Join(all, ", ") + "]"
		}
		return "unknown key: use backends, as in [{host: 10.0.0.1, port: 8000}]"
	}
	a, ok := writtenAddress(v.Node)
	if !ok {
		return `unknown key: use host and port, such as "host: 10.0.0.1, port: 8000"`
	}
	advice := fmt.Sprintf(`unknown key: use host and port: "%s"`, a.keys())
	if a.Path != "" {
		advice += fmt.Sprintf("; the path %s is dropped, because the backend receives the request's path", visible.Quote(a.Path))
	}
	return advice
}

// writtenAddress extracts an address from a URL, a host:port, or a mapping with an address key.
func writtenAddress(node *yaml.Node) (Address, bool) {
	node = Resolve(node)
	if node.Kind == yaml.MappingNode {
		for name, inner := range Pairs(node) {
			if addressKeys.MatchString(name.Value) && Resolve(inner).Kind == yaml.ScalarNode {
				return writtenAddress(inner)
			}
		}
	}
	if node.Kind != yaml.ScalarNode || node.Value == "" {
		return Address{}, false
	}
	return SplitAddress(node.Value)
}

// keys formats the address as backend keys, as in "host: 10.0.0.1, port: 8000".
func (a Address) keys() string {
	port := a.Port
	if port == "" {
		port = "80"
	}
	text := "host: " + a.Host + ", port: " + port
	if strings.Contains(a.Host, ":") {
		text = "host: '" + a.Host + "', port: " + port
	}
	if a.tls {
		text += ", ssl: true"
	}
	return text
}
