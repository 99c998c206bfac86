package model

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// KindAssertion names an assertion in a diff. Bundles contain none.
const KindAssertion Kind = "assertion"

// IsWebSocketAssertion reports whether an assertion's URL has the scheme ws or wss.
func IsWebSocketAssertion(a *fleetv1.Assertion) bool { return strings.HasPrefix(a.GetUrl(), "ws") }

// ExpectedStatus returns the statuses that satisfy an assertion.
func ExpectedStatus(a *fleetv1.Assertion) []*resourcev1.StatusRange {
	switch {
	case len(a.GetStatus()) > 0:
		return a.GetStatus()
	case IsWebSocketAssertion(a):
		return []*resourcev1.StatusRange{{First: 101, Last: 101}}
	}
	return []*resourcev1.StatusRange{{First: 200, Last: 299}}
}

// AllowsStatus reports whether a status satisfies an assertion.
func AllowsStatus(a *fleetv1.Assertion, status int) bool {
	return slices.ContainsFunc(ExpectedStatus(a), func(r *resourcev1.StatusRange) bool {
		return int(r.GetFirst()) <= status && status <= int(r.GetLast())
	})
}

// FormatExpectedStatus describes the statuses that satisfy an assertion, as in "2xx or 401".
func FormatExpectedStatus(a *fleetv1.Assertion) string {
	var parts []string
	for _, r := range ExpectedStatus(a) {
		switch first, last := r.GetFirst(), r.GetLast(); {
		case first == last:
			parts = append(parts, fmt.Sprint(first))
		case first%100 == 0 && last == first+99:
			parts = append(parts, fmt.Sprintf("%dxx", first/100))
		default:
			parts = append(parts, fmt.Sprintf("%d-%d", first, last))
		}
	}
	return strings.Join(parts, " or ")
}

// EqualAssertions reports whether two assertions differ at most in their position.
func EqualAssertions(a, b *fleetv1.Assertion) bool {
	moved := proto.CloneOf(a)
	moved.Line = b.GetLine()
	return proto.Equal(moved, b)
}

// WithoutSecrets returns a copy of an assertion whose secret headers have no values.
func WithoutSecrets(a *fleetv1.Assertion) *fleetv1.Assertion {
	a = proto.CloneOf(a)
	for _, h := range a.GetHeaders() {
		if h.GetSecret() {
			h.Value = ""
		}
	}
	return a
}
