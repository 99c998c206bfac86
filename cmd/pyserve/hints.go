package main

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
)

// ctlCommands lists the commands of pyservectl that users look for in pyserve.
var ctlCommands = strings.Fields(`apply backup convert dashboard deploy diff events explain get history plan purge
	restore rollback rollout status test token top validate why`)

// suggestCtl replaces the error about an unknown command if pyservectl has that command.
func suggestCtl(err error, args []string) error {
	if len(args) == 0 || !slices.Contains(ctlCommands, args[0]) {
		return err
	}
	return fmt.Errorf("unknown command %q: use pyservectl %[1]s", args[0])
}

// warnJoinAddresses warns about --join addresses that appear to be a control node's API, as they are for
// pyserve control --join.
func (o nodeOptions) warnJoinAddresses(logger *slog.Logger) {
	for _, address := range o.join {
		if strings.HasSuffix(address, ":7400") || slices.Contains(o.controls, address) {
			logger.Warn("--join takes gossip addresses, port 7946 by default; pass a control node's address with --control",
				"address", address)
		}
	}
}
