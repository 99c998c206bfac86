package model

import (
	"errors"
	"regexp"
)

var clusterName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// CheckClusterName returns an error unless name is a valid cluster name. The error does not quote the name.
func CheckClusterName(name string) error {
	if !clusterName.MatchString(name) {
		return errors.New("invalid cluster name: must be 1 to 63 letters, digits, dots, hyphens and underscores, " +
			"and start with a letter or digit")
	}
	return nil
}

// Guards are safety checks that prevent the wrong config from being applied to a cluster. Only control nodes
// enforce them. They are not part of a bundle, so older nodes can serve a config that sets them.
type Guards struct {
	// Cluster is the name of the only cluster that accepts the config, or "" if unset. ClusterLine is the line
	// number of that setting.
	Cluster     string
	ClusterLine int
	// MaxRemovedPercent is server.rollout.max_removed_percent, or nil.
	MaxRemovedPercent *uint32
}
