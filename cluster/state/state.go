// Package state holds the pure logic of package cluster: the [Roster] of members, member names, and the wire
// formats for metadata, messages and exchanges.
//
// It has no clock, goroutines, locks or I/O. The caller passes in the time and serializes calls.
package state

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"
)

// Role is a member's kind.
type Role uint8

// Member roles. The zero Role is invalid.
const (
	RoleNode Role = iota + 1
	RoleControl
)

// String returns "node" or "control".
func (r Role) String() string {
	switch r {
	case RoleNode:
		return "node"
	case RoleControl:
		return "control"
	}
	return "unknown"
}

// Liveness is a member's state according to gossip.
type Liveness uint8

// An Alive member responds to probes, a Dead member has not responded for several seconds, and a Left member
// announced its shutdown. The zero Liveness means that the member is not listed.
const (
	Alive Liveness = iota + 1
	Dead
	Left
)

// String returns "alive", "dead" or "left".
func (l Liveness) String() string {
	switch l {
	case Alive:
		return "alive"
	case Dead:
		return "dead"
	case Left:
		return "left"
	}
	return "unknown"
}

// Gone reports whether the member is dead or has left.
func (l Liveness) Gone() bool { return l == Dead || l == Left }

// Member is a roster entry. It is a comparable value type.
type Member struct {
	// Name is unique within a role.
	Name string
	Role Role
	// Address is the member's gossip address, host:port.
	Address string
	State   Liveness
	// Facts are the last known facts, even after the member is gone.
	Facts Facts
	// KeyFingerprint is a hash prefix of the member's current gossip key, and shows the progress of a key
	// rotation. It is zero for members that run an older version.
	KeyFingerprint uint16
	// ReadsFields is set if the member supports metadata layout 2; see Metadata.
	ReadsFields bool
	// Sequence is the sequence number of the metadata that carried Facts.
	Sequence uint64
	// Since is when this roster last saw State change.
	Since time.Time
}

// maxName is the maximum length of a member name. Enrollment applies the same limit.
const maxName = 63

// CheckName returns an error if name is invalid.
func CheckName(name string) error {
	if name == "" {
		return errors.New("empty name")
	}
	if len(name) > maxName {
		return fmt.Errorf("name too long: %d bytes (limit %d)", len(name), maxName)
	}
	for i := range len(name) {
		if !nameByte(name[i], i == 0) {
			return fmt.Errorf("invalid name %q: use a-z A-Z 0-9 . _ - and start with a letter or digit", name)
		}
	}
	return nil
}

func nameByte(b byte, first bool) bool {
	switch {
	case 'a' <= b && b <= 'z', 'A' <= b && b <= 'Z', '0' <= b && b <= '9':
		return true
	}
	return !first && (b == '.' || b == '_' || b == '-')
}

// WireName returns a member's gossip name, such as "node:n1". It includes the role because gossip names must
// be unique, and a node and a control node on the same host share a default name.
func WireName(role Role, name string) string { return role.String() + ":" + name }

// ParseWireName parses an untrusted gossip name; see WireName.
func ParseWireName(wire string) (Role, string, error) {
	prefix, name, found := strings.Cut(wire, ":")
	if !found {
		return 0, "", errors.New("missing role prefix in gossip name")
	}
	if err := CheckName(name); err != nil {
		return 0, "", err
	}
	for _, role := range []Role{RoleNode, RoleControl} {
		if prefix == role.String() {
			return role, name, nil
		}
	}
	return 0, "", fmt.Errorf("unknown role %.20q", prefix)
}

// compare orders members by name and then by role.
func compare(a, b Member) int {
	return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Role, b.Role))
}
