package docstest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/testenv"
)

// releasedLinks are the pages that released programs, packages, charts, schemas and alert rules name.
var releasedLinks = []string{
	// 0.2.0
	"config.md", "containers.md", "monitoring.md", "security.md", "tls.md", "upgrading.md",
	// 0.3.0
	"concepts/security.md#sampled-requests", "guides/acme.md", "guides/containers.md", "guides/dns.md",
	"guides/http3.md", "guides/monitoring.md", "guides/rollouts.md", "guides/rotate-keys.md",
	"guides/tracing.md", "guides/upgrade-in-place.md", "guides/upgrading.md", "reference/tls.md",
	"reference/responses.md#security_headers", "reference/rewriting.md#variables",
	"reference/routes.md#precedence", "reference/tcp.md",
	// 0.4.0
	"guides/customer-domains.md", "guides/gateway.md", "guides/networks.md", "guides/teams.md",
	"reference/chart.md", "reference/responses.md#respond", "reference/rewriting.md#rewrite",
	"reference/rewriting.md#request_headers-and-response_headers",
}

// moved reports whether the page only points to its successor.
func (p Page) moved() bool { return strings.HasPrefix(p.Text, "# Moved\n") }

func TestReleasedLinks(t *testing.T) {
	docs := filepath.Join(testenv.ModuleRoot(t), "docs")
	for _, target := range releasedLinks {
		name, anchor, _ := strings.Cut(target, "#")
		path := filepath.Join(docs, name)
		if _, err := os.Stat(path); err != nil {
			t.Errorf(`a release links to docs/%s: keep a page titled "Moved" there`, name)
		} else if anchor != "" && !slices.Contains(Read(t, path).anchors(), anchor) {
			t.Errorf("a release links to docs/%s: keep that heading", target)
		}
	}
}
