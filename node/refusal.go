package node

import (
	"fmt"
	"slices"
	"strings"
)

// Refusal is one reason why a node cannot serve a bundle.
type Refusal struct {
	// Field is the config key or flag to fix, such as "server.port" or "--listen". It may be empty.
	Field string
	// Reason is a message for the operator.
	Reason string
}

// String returns "field: reason".
func (r Refusal) String() string {
	if r.Field == "" {
		return r.Reason
	}
	return r.Field + ": " + r.Reason
}

// Refusals lists the reasons a node cannot serve a bundle. It is never empty when used as an error.
type Refusals []Refusal

func (r Refusals) Error() string {
	all := make([]string, 0, len(r))
	for _, one := range r {
		all = append(all, one.String())
	}
	return strings.Join(all, "; ")
}

// maxRefusals caps the number of refusals, since the same mistake may affect 100,000 routes.
const maxRefusals = 50

func (r *Refusals) addf(field, format string, args ...any) {
	if len(*r) > maxRefusals {
		return
	}
	one := Refusal{Field: field, Reason: fmt.Sprintf(format, args...)}
	if len(*r) == maxRefusals {
		one = Refusal{Reason: "and more"}
	}
	if !slices.Contains(*r, one) {
		*r = append(*r, one)
	}
}
