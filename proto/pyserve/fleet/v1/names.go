// Package fleetv1 defines the messages and services that nodes use to communicate with the control node.
package fleetv1

// NodeCommand and NodeResult are Go aliases for Question and Answer. The protobuf messages keep their original
// names for compatibility with released versions.
type (
	NodeCommand = Question
	NodeResult  = Answer
)
