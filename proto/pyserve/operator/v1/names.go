// Package operatorv1 is the operator API, which pyservectl uses.
package operatorv1

// TeamKey is the gRPC metadata key that confines a call to a team.
const TeamKey = "pyserve-team"
