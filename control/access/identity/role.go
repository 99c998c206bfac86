package identity

import (
	"fmt"
	"strings"
)

// Role is the kind of peer that a certificate identifies. The zero value is invalid.
type Role uint8

// Each user role includes the permissions of the preceding user roles.
const (
	// RoleNode and RoleControl are for machines. Their permissions are not available to users.
	RoleNode Role = iota + 1
	RoleControl
	// RoleViewer has read-only access.
	RoleViewer
	// RoleEditor can also change the configuration.
	RoleEditor
	// RoleOperator can also manage nodes.
	RoleOperator
	// RoleAdmin can also manage access.
	RoleAdmin
)

var roleNames = [...]string{
	RoleNode: "node", RoleControl: "control",
	RoleViewer: "viewer", RoleEditor: "editor", RoleOperator: "operator", RoleAdmin: "admin",
}

// String returns the role as written in certificates.
func (r Role) String() string {
	if r == 0 || int(r) >= len(roleNames) {
		return fmt.Sprintf("role %d", uint8(r))
	}
	return roleNames[r]
}

// Includes reports whether the role has the permissions of need.
func (r Role) Includes(need Role) bool {
	return r == need || r.IsUser() && need.IsUser() && r > need
}

// IsUser reports whether the role is for users rather than machines.
func (r Role) IsUser() bool { return r >= RoleViewer && r <= RoleAdmin }

func parseRole(s string) (Role, bool) {
	for role, name := range roleNames {
		if s == name && role > 0 {
			return Role(role), true
		}
	}
	return 0, false
}

// ParseUserRole parses the name of a user role.
func ParseUserRole(s string) (Role, error) {
	if role, ok := parseRole(s); ok && role.IsUser() {
		return role, nil
	}
	return 0, fmt.Errorf("the role must be one of %s, not %.40q", strings.Join(roleNames[RoleViewer:], ", "), s)
}
