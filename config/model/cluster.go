package model

import (
	"errors"
	"fmt"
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

var teamName = regexp.MustCompile(`^[a-z0-9][a-z0-9_-]{0,62}$`)

// CheckTeamName returns an error unless name is a valid team name.
func CheckTeamName(name string) error {
	if !teamName.MatchString(name) {
		return fmt.Errorf("invalid team name %.80q: must be 1 to 63 characters of a-z 0-9 _ - "+
			"and start with a letter or digit", name)
	}
	return nil
}

// A Release is the minor number of a release: 3 is 0.3.0.
type Release uint8

func (r Release) String() string { return fmt.Sprintf("0.%d.0", uint8(r)) }

// Syntax describes a key or a form of a value that releases before Since cannot parse. Since is zero if 0.2.0, the
// first release that parses stored configs, can parse it.
type Syntax struct {
	Since Release
	Form  string
}

// Guards are safety checks that prevent the wrong config from being applied to a cluster. Only control nodes
// enforce them. They are not part of a bundle, so older nodes can serve a config that sets them.
type Guards struct {
	// Cluster is the name of the only cluster that accepts the config, or "" if unset. ClusterLine is the line
	// number of that setting.
	Cluster     string
	ClusterLine int
	// Team is the only team that may apply the config, or "" if unset. TeamLine is the line number of that setting.
	Team     string
	TeamLine int
	// Syntax is the newest form in the config.
	Syntax Syntax
	// MaxRemovedPercent is server.rollout.max_removed_percent, or nil.
	MaxRemovedPercent *uint32
	// Strategy is server.rollout.strategy, or "" if unset. The rollout resource does not
	// distinguish the default.
	Strategy string
}
