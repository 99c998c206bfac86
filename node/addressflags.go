package node

import (
	"log/slog"

	"github.com/pyserve/pyserve/config/model"
)

// addressFlags holds the listen addresses from Options, which override the config.
type addressFlags struct {
	main    string
	byName  map[string]string
	ownPort func(listener string) string
}

// address returns the address override for the named listener, or "" if it has none.
func (f *addressFlags) address(name string) string {
	address := f.byName[name]
	switch {
	case name == model.ListenerName:
		return f.main
	case address == "" && f.ownPort != nil:
		return f.ownPort(name)
	}
	return address
}

// warnUnused warns about --listen overrides for listeners that are not in the config.
func (f *addressFlags) warnUnused(logger *slog.Logger, g, old *Generation) {
	for name, address := range f.byName {
		if g.service(name) == nil && (old == nil || old.service(name) != nil) {
			logger.Warn("--listen names a listener that is not in the config",
				"listener", name, "address", address)
		}
	}
}
