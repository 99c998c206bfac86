package main

import (
	"fmt"
	"net"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// parseListen parses --listen, a comma-separated list of HOST:PORT for the main listener and NAME=HOST:PORT
// for additional listeners.
func parseListen(flag string) (main string, further map[string]string, err error) {
	if flag == "" {
		return "", nil, nil
	}
	further = make(map[string]string)
	for item := range strings.SplitSeq(flag, ",") {
		name, address, named := strings.Cut(strings.TrimSpace(item), "=")
		if !named {
			name, address = model.MainListener, name
		}
		if _, _, err := net.SplitHostPort(address); err != nil || name == "" {
			return "", nil,
				fmt.Errorf("--listen: invalid address %q: use HOST:PORT, or NAME=HOST:PORT for an additional listener", item)
		}
		if _, taken := further[name]; taken {
			return "", nil,
				fmt.Errorf("--listen has two addresses for listener %s: use NAME=HOST:PORT for additional listeners", name)
		}
		further[name] = address
	}
	main = further[model.MainListener]
	delete(further, model.MainListener)
	return main, further, nil
}
