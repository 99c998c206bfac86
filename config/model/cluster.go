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
