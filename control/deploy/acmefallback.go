package deploy

import (
	"strings"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
)

// acmeFallbackVersion is the first cluster version whose control nodes know the fallback CA's own settings.
const acmeFallbackVersion = 9

// acmeFallbackRefusal returns why next must wait for an upgrade of the control nodes, or "". An older leader cannot
// decode the ACME settings of such a bundle, and would stop renewing certificates.
func (r *Rollouts) acmeFallbackRefusal(next *bundle.Bundle) string {
	if !hasACMEFallbackSettings(next) || r.store.Replica.ClusterVersion() >= acmeFallbackVersion {
		return ""
	}
	if active := r.store.Active(); active != nil && hasACMEFallbackSettings(active.Bundle) {
		return "" // a downgraded control node must not block other changes
	}
	return "`ca_file` and `eab` in ssl.acme.fallback require version 0.3.0 on every control node: " +
		"upgrade them (see pyservectl get controls), or apply without these keys"
}

func hasACMEFallbackSettings(b *bundle.Bundle) bool {
	options := b.Section(model.KindOption)
	for i := range options.Len() {
		if strings.HasPrefix(options.At(i).Name, "ssl.acme.fallback.") {
			return true
		}
	}
	return false
}
