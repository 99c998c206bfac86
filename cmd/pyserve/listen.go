package main

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// listenFlag is the value of a node's --listen flag. Repeating the flag adds listeners; if a listener is given
// more than once, the last address wins.
type listenFlag struct {
	list       *string
	overridden bool
}

func (f *listenFlag) Type() string     { return "string" }
func (f *listenFlag) String() string   { return *f.list }
func (f *listenFlag) Overridden() bool { return f.overridden }

func (f *listenFlag) Set(text string) error {
	var items []string
	added := strings.Split(text, ",")
	for item := range strings.SplitSeq(*f.list, ",") {
		switch {
		case item == "":
		case text == "" || slices.ContainsFunc(added, func(a string) bool { return listenerOf(a) == listenerOf(item) }):
			f.overridden = true
		default:
			items = append(items, item)
		}
	}
	*f.list = strings.Join(append(items, text), ",")
	return nil
}

func listenerOf(item string) string {
	if name, _, named := strings.Cut(strings.TrimSpace(item), "="); named {
		return name
	}
	return model.MainListener
}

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
				fmt.Errorf("--listen: duplicate address for listener %s: use NAME=HOST:PORT for additional listeners", name)
		}
		further[name] = address
	}
	main = further[model.MainListener]
	delete(further, model.MainListener)
	return main, further, nil
}
