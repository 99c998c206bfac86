package translate

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Each list item is one line.
const itemStart, itemEnd = "    - {", "}\n"

func (g *gateway) sortedPorts() []*port {
	return slices.SortedFunc(maps.Values(g.ports), func(a, b *port) int { return cmp.Compare(a.number, b.number) })
}

// render sets the Gateway's config, files, digest and ports.
func (g *gateway) render(t *table, proxies Proxies) {
	g.Files = t.files
	var listeners, certificates, clientAuth []string
	item := func(list *[]string, m mapping) { *list = append(*list, strings.TrimPrefix(pairs(m), ", ")) }
	for _, p := range g.sortedPorts() {
		g.Ports = append(g.Ports, p.number)
		if p.http != "" {
			listener := mapping{"name": p.http, "port": p.number, "ssl": p.secure}
			if p.offloaded {
				listener["tls_offloaded"] = true
			}
			if proxies.Protocol {
				listener["proxy_protocol"] = true
			}
			if g.servesOnlyIngress(p) {
				listener["check_server_name"] = false
			}
			item(&listeners, listener)
		}
		scope := []string{p.listenerName()}
		var terminated []string
		var auth mapping
		for _, l := range p.listeners {
			if !l.programmed() || !l.servesHTTP() && t.terminated[l] == nil {
				continue
			}
			terminated = append(terminated, t.terminated[l]...)
			for _, c := range l.certificates {
				entry := mapping{"cert_file": c.certFile, "key_file": c.keyFile, "listeners": scope}
				if c.hosts[0] != "" {
					entry["hosts"] = c.hosts
				}
				item(&certificates, entry)
				maps.Copy(g.Files, c.files)
			}
			if a := l.clientAuth; a != nil {
				auth, g.Files[a.file] = mapping{"listeners": scope, "mode": a.mode, "ca_file": a.file}, a.pem
			}
		}
		if auth != nil {
			for hosts := range slices.Chunk(terminated, maxHostsPerRoute) { // only HTTPS validates client certificates
				item(&clientAuth, mapping{"listeners": scope, "hosts": hosts, "mode": "off"})
			}
			item(&clientAuth, auth)
		}
		for _, entry := range g.ingressClientAuth(p) {
			item(&clientAuth, entry)
		}
	}

	b := bytes.NewBuffer(make([]byte, 0, t.usage[routeBytes]+4096))
	list := func(key string, items ...[]string) {
		for _, line := range slices.Concat(items...) {
			if key != "" {
				b.WriteString("  " + key + ":\n")
				key = ""
			}
			b.WriteString(itemStart)
			b.WriteString(line)
			b.WriteString(itemEnd)
		}
	}
	fmt.Fprintf(b, "# Generated from %s.\n", keyOf(g.Object))
	if certificates != nil {
		b.WriteString("ssl:\n")
		list("certificates", certificates)
		list("client_auth", clientAuth)
	}
	fmt.Fprintf(b, "server:\n  port: %d\n  defaults: %s\n%s", mainPort, routeDefaults, proxies.serverKeys()+g.ingress.serverKeys())
	list("listeners", listeners)
	list("tcp", t.lines[tcpSection])
	list("reverse_proxy", t.lines[httpSection], t.rankedLines(), t.lines[catchAllSection])
	g.Config = b.Bytes()

	digest := sha256.New()
	digest.Write(g.Config)
	for _, name := range slices.Sorted(maps.Keys(g.Files)) {
		fmt.Fprintf(digest, "%q %d\n", name, len(g.Files[name]))
		digest.Write(g.Files[name])
	}
	g.Digest = hex.EncodeToString(digest.Sum(nil))
}

// fileName returns a name for a file that is unique to its content.
func fileName(content []byte) string {
	sum := sha256.Sum256(content)
	return "sha256-" + hex.EncodeToString(sum[:16])
}
