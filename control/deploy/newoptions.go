package deploy

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control/store"
)

// newOptionsVersion is the first cluster version that supports the options added since 0.2.0.
const newOptionsVersion = 9

// newSyntaxVersion is the first cluster version that parses the config syntax added since 0.3.0.
const newSyntaxVersion = 10

// releasedOptions lists the options that 0.2.0 knows and 0.1.0 does not, one per line.
//
//go:embed options-0.2.0.txt
var releasedOptions string

// newOptionRefusal returns a rejection reason if next requires a control node upgrade, or "" otherwise. A leader
// running an older version cannot decode such a bundle, so it could neither replace the bundle nor renew its
// certificates.
func (r *Rollouts) newOptionRefusal(next *bundle.Bundle) string {
	used := usedNewOptions(next)
	if used == nil || r.store.Replica.ClusterVersion() >= newOptionsVersion {
		return ""
	}
	if active := r.store.Active(); active != nil && usedNewOptions(active.Bundle) != nil {
		return "" // a downgraded control node must not block other changes
	}
	return upgradeReason(used, r.store.Replica.Servers())
}

func upgradeReason(options []string, servers []store.Server) string {
	return fmt.Sprintf("`%s` requires version 0.3.0 on every control node: upgrade %s, or apply without it",
		strings.Join(options, "`, `"), strings.Join(olderServers(servers, newOptionsVersion), ", "))
}

func olderServers(servers []store.Server, version uint32) (names []string) {
	for _, server := range servers {
		if server.CommandVersion < version {
			names = append(names, server.Name)
		}
	}
	return names
}

func usedNewOptions(b *bundle.Bundle) (used []string) {
	released, options := strings.Split(releasedOptions, "\n"), b.Section(model.KindOption)
	for i := range options.Len() {
		if name := options.At(i).Name; !slices.Contains(released, name) {
			used = append(used, name)
		}
	}
	return used
}
